// The page on a real flock, by keyboard alone.

import assert from 'node:assert/strict';
import { execFile } from 'node:child_process';
import { promisify } from 'node:util';
import { browser, dashboard, isAccessible, newPage, screenshot, sees } from './browser.mjs';

const quelea = (line) => promisify(execFile)(process.env.QUELEA, line.split(' '));
await Promise.all([
  quelea('run hello --name shop/web --replicas 3 -p shop.localhost:8080/https'),
  quelea('run hello --name shop/api --replicas 2 -p shop.localhost/api:8080/https'),
  quelea('run hello --name shop/cache --port 8080'),
]);
// Chart data for the screenshot: 80 s of requests through the ingress.
for (let second = 0; process.env.SCREENSHOTS && second < 80; second++) {
  const url = `https://shop.localhost/kilobyte?[1-${Math.round(150 + 120 * Math.sin(second / 9))}]`;
  await promisify(execFile)('sh', ['-c', 'curl -sk "$0" >/dev/null; sleep 1', url]);
}
const [link, readOnly] = await dashboard();
const page = await newPage();
const press = async (keys) => {
  for (const key of keys.split(' ')) await page.keyboard.press(key);
};
await page.goto(link);
await sees(page, '#summary', '3 of 3 nodes alive · 3 of 3 apps healthy');
await sees(page, '#hosts', 'days left');
await isAccessible(page);

await press('/ w e b Tab Enter Tab 5 Enter');
await sees(page, '#command', 'quelea scale shop/web 5');
await isAccessible(page);
await press('Tab Enter');
await sees(page, '#about', '5 of 5 ready');
await sees(page, '#charts', 'peak');
await sees(page, '#texts', 'web.4/');
await isAccessible(page);
await screenshot(page, 'dashboard-app');

await press('Escape / Control+a Backspace Tab Tab Tab Tab ArrowRight ArrowRight Enter Tab Enter');
await sees(page, '#command', 'quelea drain n3');
await press('Tab Enter');
await sees(page, '#about', 'drain');
await press('Escape');
await sees(page, '[data-open="node:n3"]', 'pods: 0');
await screenshot(page, 'dashboard');

const wall = await newPage();
await wall.goto(readOnly);
await wall.locator('#apps button').first().click();
await sees(wall, '#texts', 'Why');
assert.equal(await wall.locator('#actions button').count(), 0);
for (const [url, path, words] of [
  [readOnly, '/command', ['scale', 'shop/web', '0']],
  [link, '/command', ['secret', 'ls']],
  [`${link}x`, '/v1/nodes'],
]) {
  const headers = { authorization: `Bearer ${url.split('#')[1]}`, 'content-type': 'application/json' };
  const post = words && { method: 'POST', body: JSON.stringify(words) };
  assert.equal((await fetch(new URL(path, url), { headers, ...post })).status, 403, path);
}

await quelea('dev kill n1');
await sees(wall, '#summary', '2 of 3 nodes alive');
await browser.close();
process.exit();
