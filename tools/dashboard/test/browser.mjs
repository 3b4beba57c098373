// What the browser tests share. `cargo xtask test dashboard` provides the environment.

import assert from 'node:assert/strict';
import { execSync, spawn } from 'node:child_process';
import { createRequire } from 'node:module';
import { createInterface } from 'node:readline';

const require = createRequire(`${process.env.PACKAGES}/`);
export const browser = await require('playwright-core').chromium.launch({
  executablePath: execSync('command -v chromium').toString().trim(),
  args: ['--disable-gpu', '--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1'],
});

/** Starts `quelea dashboard`; returns the operator's link and the read-only one. */
export async function dashboard(...flags) {
  const args = ['dashboard', '--no-open', '--listen', '127.0.0.1:0', ...flags];
  const child = spawn(process.env.QUELEA, args, { stdio: ['ignore', 'pipe', 'inherit'] });
  process.on('exit', () => child.kill());
  const links = [];
  for await (const line of createInterface(child.stdout)) {
    if (links.push(line.split(' ').at(-1)) === 2) break;
  }
  return links;
}

export async function newPage() {
  const page = await browser.newPage({ viewport: { width: 1280, height: 720 } });
  page.setDefaultTimeout(60_000);
  page.on('pageerror', (error) => assert.fail(error));
  return page;
}

export const sees = (page, selector, hasText) => page.locator(selector, { hasText }).first().waitFor();

/** No error of axe-core and no sideways scrolling: dark on a phone, light on a desktop. */
export async function isAccessible(page) {
  await page.evaluate(require('axe-core').source);
  for (const [colorScheme, width] of [['dark', 375], ['light', 1280]]) {
    await page.emulateMedia({ colorScheme });
    await page.setViewportSize({ width, height: 720 });
    const errors = await page.evaluate(async () => [
      ...(await axe.run()).violations.map(({ id, nodes }) => `${id}: ${nodes[0].html}`),
      ...[...document.querySelectorAll('html, dialog')]
        .filter((box) => box.scrollWidth > box.clientWidth).map((box) => `${box.tagName} overflows`),
    ]);
    assert.deepEqual(errors, [], colorScheme);
  }
}

export async function screenshot(page, name) {
  if (process.env.SCREENSHOTS) await page.screenshot({ path: `${process.env.SCREENSHOTS}/${name}.png` });
}
