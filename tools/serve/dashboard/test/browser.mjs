// What the browser tests share. `cargo xtask test dashboard` provides the environment.

import assert from 'node:assert/strict';
import { execFile, execSync, spawn } from 'node:child_process';
import { createRequire } from 'node:module';
import { createInterface } from 'node:readline';
import { promisify } from 'node:util';

const require = createRequire(`${process.env.PACKAGES}/`);
export const browser = await require('playwright-core').chromium.launch({
  executablePath: execSync('command -v chromium').toString().trim(),
  args: ['--disable-gpu', '--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1'],
});

export const run = async (program, ...args) => (await promisify(execFile)(program, args, { cwd: process.env.SCRATCH })).stdout;
/** The words of `line` are separated by spaces; those of `more` may contain them. */
export const quelea = (line, ...more) => run(process.env.QUELEA, ...line.split(' '), ...more);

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

export async function newPage(options) {
  const page = await browser.newPage({ viewport: { width: 1440, height: 900 }, ...options });
  page.setDefaultTimeout(90_000);
  page.on('pageerror', (error) => assert.fail(error));
  page.on('dialog', (dialog) => assert.fail(`a script opened a dialog: ${dialog.message()}`));
  return page;
}

export async function sees(page, selector, hasText, timeout) {
  await page.locator(selector, { hasText }).first().waitFor({ timeout }).catch(async () =>
    assert.fail(`no "${hasText}" in ${selector} at ${page.url()}:\n${await page.locator('body').innerText()}`));
}

export const follow = (page, within, name) => page.locator(within).getByRole('link', { name, exact: true }).first().click();

/** Presses a button, checks the command that it shows, and runs that. */
export async function act(page, within, name, command) {
  await page.locator(within).getByRole('button', { name, exact: true }).first().click();
  await sees(page, '#command', command);
  await page.locator('#run').click();
  await sees(page, '#question', /Done|Failed/);
  assert.equal(await page.locator('#question').innerText(), 'Done', await page.locator('#result').innerText());
  await page.locator('#close').click();
}

/**
 * No error of axe-core and no sideways scrolling: dark on a phone, light on a desktop. With
 * $SCREENSHOTS, also the other two combinations, and a picture of each.
 */
export async function isAccessible(page, name) {
  await page.waitForFunction(() => !document.querySelector('main').innerText.includes('Loading…'));
  await page.evaluate(require('axe-core').source);
  const [directory, viewport] = [process.env.SCREENSHOTS, page.viewportSize()];
  for (const [colorScheme, width] of [...(directory ? [['light', 390], ['dark', 1440]] : []), ['dark', 390], ['light', 1440]]) {
    await page.emulateMedia({ colorScheme });
    await page.setViewportSize({ width, height: width > 400 ? 900 : 844 });
    const errors = await page.evaluate(async () => [
      ...(await axe.run()).violations.map(({ id, nodes }) => `${id}: ${nodes[0].html}`),
      ...[...document.querySelectorAll('html, dialog, section')]
        .filter((box) => box.scrollWidth > box.clientWidth).map((box) => `${box.tagName} ${box.id} overflows`),
    ]);
    if (directory) await page.screenshot({ path: `${directory}/${name}-${colorScheme}-${width}.png` });
    assert.deepEqual(errors, [], `${name}, ${colorScheme}, ${width} px`);
  }
  await page.setViewportSize(viewport);
}
