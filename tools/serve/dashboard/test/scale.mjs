// The page with 1,000 nodes, 10,000 pods and hostile text. A mock stands in for the agent.

import assert from 'node:assert/strict';
import { createServer } from 'node:http';
import { browser, dashboard, follow, isAccessible, newPage, sees } from './browser.mjs';

const MARKUP = '<img src=x onerror="alert(1)">';
const HOSTILE = `${MARKUP}\x1b[2J\u202e`;
const SHOWN = `${MARKUP}\\u{1b}[2J\\u{202e}`;
const times = (length, make) => Array.from({ length }, (_, n) => make(n));
const nodes = times(1000, (n) => ({
  name: `n${n}`, state: n % 311 === 47 ? 'dead' : 'alive', address: '10.0.0.1:7400', kernel: '6.12',
  labels: { rack: `r${Math.floor(n / 20)}`, note: HOSTILE }, conditions: [HOSTILE], wish: '', pods: 10,
  memory_bytes: 2 ** 37, memory_free_bytes: 2 ** 36, cpu_milli: 32_000, cpu_free_milli: 8000,
}));
const news = (n, fault = '') => {
  const app = { namespace: `team${n % 20}`, app: `app${n}` };
  const pods = times(10, (slot) => ({
    ...app, name: `app${n}.${slot}`, node: `n${(n + slot * 100) % 1000}`, node_alive: true,
    state: 'running', over: false, ready: !fault, primary: false, ip: '10.128.100.100', restarts: 0,
    reason: fault, generation: 1, started_ms: 1.8e12, claim: `n${n}-0123456789ab${slot}`,
  }));
  const summary = { ...app, kind: 'service', desired: 10, ready: 10, phase: 'steady', fault };
  return `${JSON.stringify({ app: { ...app, summary, pods } })}\n`;
};
const NOW = '{"now":{"cursor":"1"}}\n';
const everything = Buffer.from(times(1000, (n) => news(n)).join('') + NOW);
const event = (cursor) => JSON.stringify([{ cursor, at_ms: 0, about: 'node/n1', message: HOSTILE }]);

let watcher, waiter;
const socket = `${process.env.SCRATCH}/mock.sock`;
createServer(({ url }, response) => {
  if (url === '/v1/watch') return (watcher = response).write(everything);
  if (url.startsWith('/v1/timeline')) {
    const about = `app/${HOSTILE}/x`;
    return response.end(JSON.stringify({ events: [{ cursor: 0, at_ms: Date.now(), node: 'n0', about, message: HOSTILE }] }));
  }
  if (url.endsWith('since=0')) return response.end(event(0));
  if (url.startsWith('/v1/events')) return (waiter = response);
  const pod = { namespace: 'team0', app: 'app0', name: 'app0.0', node: 'n0', node_alive: true };
  const last = url.split('?')[0].split('/').at(-1);
  if (last === 'logs') return response.end(`2026-01-01T00:00:00Z stdout F logged \x1b[31m${HOSTILE}\n`);
  response.end(JSON.stringify({
    nodes: { answered_by: 'n0', nodes }, status: { flock: 'large' }, why: { text: HOSTILE },
    images: [{ reference: HOSTILE, digest: '', size_bytes: 0, layers: 0, nodes: [HOSTILE], used_by: [] }],
    pods: [pod], 'app0.0': { containers: [{ name: 'c' }] },
  }[last] ?? []));
}).listen(socket);
const [link] = await dashboard('--node', `unix:${socket}`);

let page;
/** Milliseconds from `since`, or from navigation, to the frame that shows the text. */
const painted = (text, since) => page.evaluate(async ([text, since]) => {
  while (!document.getElementById('summary')?.textContent.includes(text)) {
    await new Promise(requestAnimationFrame);
  }
  await new Promise((done) => setTimeout(done));
  return since ? Date.now() - since : performance.now();
}, [text, since]);
const median = async (measure) => {
  const samples = [];
  for (let n = 0; n < 5; n++) samples.push(await measure(n));
  return Math.round(samples.sort((a, b) => a - b)[2]);
};
const first_view = await median(async () => {
  await page?.close();
  page = await newPage();
  // Do not count the tab's own startup.
  await page.waitForTimeout(1000);
  await page.goto(link, { waitUntil: 'commit' });
  return painted('996 of 1000 nodes alive · 1000 of 1000 apps');
});
await isAccessible(page, 'large');
const app_change = await median((n) => {
  watcher.write(news(n, HOSTILE) + NOW);
  return painted(`${999 - n} of 1000 apps`, Date.now());
});
const node_change = await median(async (n) => {
  do await page.waitForTimeout(100); while (waiter.writableEnded);
  nodes[n + 1].state = 'dead';
  waiter.end(event(n + 1));
  return painted(`${995 - n} of 1000 nodes`, Date.now());
});
console.log(JSON.stringify({ first_view, app_change, node_change }));

await isAccessible(page, 'hostile');
const isText = async (...selectors) => {
  for (const selector of selectors) await sees(page, selector, SHOWN);
  assert.equal(await page.locator('img').count(), 0);
};
await isText('#events a', '#events td[data-label=Event]');
await follow(page, '#apps', 'team0/app0');
await isText('#about', '#pods', '#why');
await follow(page, '.tabs', 'Logs');
await isText('.log');
await follow(page, '#menu', 'Images');
await isText('#images td[data-label=Image]', '#images a');
await follow(page, '#menu', 'Nodes');
await isAccessible(page, 'many-nodes');
await follow(page, '#nodes', 'n0');
await isText('#about dl', '#about p');
await browser.close();
process.exit();
