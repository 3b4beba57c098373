// @ts-check
// A team's work through `quelea serve`, with a real provider. `cargo xtask test serve` runs it.

import assert from 'node:assert/strict';
import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { mkdirSync, writeFileSync } from 'node:fs';
import { act, browser, follow, isAccessible, newPage, quelea, run, sees } from './browser.mjs';
import { ISSUER, PASSWORD, SECRET, startProvider } from './provider.mjs';

const { SCRATCH, QUELEA } = process.env;
const URL = 'https://127.0.0.1:7443';

/** @type {(version: number, volume: string) => string} */
const compose = (version, volume) => `services:
  web:
    image: hello
    environment: { VERSION: "${version}" }
    ports: ["80${volume.length}0:8080"]
    volumes: ["${volume}:/data"]
    deploy: { update_config: { monitor: 1s } }
volumes: { ${volume}: }
`;

await quelea('flock operator add devs --verb deploy,secret --namespace desk,phone,shop --out team/devs');
await quelea('flock operator add viewer --read-only --out team/viewer');
await run('openssl', ...('req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=test -keyout team/key.pem ' +
  '-out team/certificate.pem').split(' '));
writeFileSync(`${SCRATCH}/team/secret`, `${SECRET}\n`);
writeFileSync(`${SCRATCH}/team/serve.toml`, `url = "${URL}"
listen = "127.0.0.1:7443"
certificate = "certificate.pem"
key = "key.pem"
[oidc]
issuer = "${ISSUER}"
client_id = "quelea"
client_secret_file = "secret"
scopes = []
roles = { developers = "devs", staff = "viewer" }
`);
const provider = await startProvider(`${URL}/callback`, { ann: ['developers', 'staff'], bob: ['developers'], eve: ['guests'] });
const service = spawn(QUELEA ?? '', ['serve', `${SCRATCH}/team`], { stdio: ['ignore', 'pipe', 'inherit'] });
process.on('exit', () => service.kill());
await once(service.stdout, 'data');

/** @type {(page: any, name: string) => Promise<void>} */
const press = (page, name) => page.getByRole('button', { name, exact: true }).click();

/** @type {(user: string, width: number) => Promise<any>} */
async function signIn(user, width) {
  const page = await newPage({ viewport: { width, height: 844 }, ignoreHTTPSErrors: true });
  await page.goto(URL);
  await sees(page, 'h1', 'Sign in');
  await isAccessible(page, 'sign-in');
  await follow(page, 'main', 'Sign in with your provider');
  await page.locator('#username').fill(user);
  await page.locator('#password').fill(PASSWORD);
  await page.locator('#loginbut').click();
  await page.getByRole('button', { name: /continue/i }).first().click();
  await page.waitForURL(`${URL}/**`);
  return page;
}

/** @type {(user: string, project: string, width: number) => Promise<void>} */
async function work(user, project, width) {
  const page = await signIn(user, width);
  await sees(page, '#member', `${user}@example.com as devs`);
  assert.match(await page.evaluate(() => document.cookie), /^PROVIDER_SESSION=\w+$/, 'the service has left a cookie');

  await follow(page, '#menu', 'Deploy');
  await page.getByLabel('Project').fill(project);
  await page.locator('textarea[name=text]').fill('services: { web: { image: hello, cpus: many } }');
  await press(page, 'Plan');
  await sees(page, '#refusal', /compose.yaml:1.*many/s);
  await page.locator('textarea[name=text]').fill(compose(1, project));
  await press(page, 'Plan');
  await sees(page, '#plan', /web new.*"hello"/s);
  await press(page, 'Apply');
  await sees(page, '#release h2', 'Revision 1 succeeded');
  await isAccessible(page, 'release');

  await page.locator('textarea[name=text]').fill(compose(2, `${project}-new`));
  await press(page, 'Plan');
  await sees(page, '#plan tr', /VERSION.*"1".*"2"/s);
  await sees(page, '.hazard', `in place of volume ${project}/${project}`);
  await isAccessible(page, 'plan');
  await press(page, 'Apply');
  assert.equal(await page.locator('#release').count(), 0, 'it was applied without consent');
  await page.getByLabel('I accept the hazard “new-volumes”').check();
  await press(page, 'Apply');
  await sees(page, '#release h2', 'Revision 2 succeeded');

  await page.locator('textarea[name=text]').fill(compose(3, `${project}-new`));
  await press(page, 'Plan');
  await press(page, 'Apply');
  await sees(page, '#release h2', 'Revision 3 succeeded');
  await follow(page, '#release', 'History and rollback');
  await sees(page, '#history', `devs for ${user}@example.com`);
  await act(page, '.title', 'Roll back', `quelea rollback ${project}/`);
  assert.match(await quelea(`app spec ${project}/web`), /VERSION = "2"/);
  assert.equal(JSON.parse(await quelea(`app history ${project}/ -o json`)).at(-1).person, `${user}@example.com`);

  await page.goto(`${URL}/#/apps/${project}/web`);
  await sees(page, '#details', new RegExp(`hello.*/tcp.*${project}/${project}-new`, 's'));
  await sees(page, '.scale', 'cores');
  await isAccessible(page, 'app-details');

  const token = await page.evaluate(() => sessionStorage.token);
  const status = async () => (await page.request.get(`${URL}/api/v1/session`, { headers: { authorization: `Bearer ${token}` } })).status();
  assert.equal(await status(), 200);
  await press(page, 'Sign out');
  await sees(page, 'h1', 'Sign in');
  assert.equal(await status(), 401);
  await page.close();
}

await work('ann', 'desk', 1440);
console.error('ok: on a desktop');
await work('bob', 'phone', 390);
console.error('ok: on a phone');

// A project that was deployed from files is edited, pauses, and is left by the page's advice.
mkdirSync(`${SCRATCH}/shop`);
writeFileSync(`${SCRATCH}/shop/.env`, 'GREETING=hello-from-env\nUNUSED_TOKEN=hunter2\n');
writeFileSync(`${SCRATCH}/shop/site.conf`, 'version 1\n');
writeFileSync(`${SCRATCH}/shop/compose.yaml`, `# Written by hand.
name: shop
services:
  web:
    image: hello
    command: []
    restart: always
    environment: { GREETING: "\${GREETING}" }
    volumes: ["./site.conf:/etc/site.conf:ro"]
    deploy: { update_config: { monitor: 1s, failure_action: pause } }
`);
await quelea(`run ${SCRATCH}/shop/compose.yaml`);
const editor = await signIn('ann', 1440);
await editor.goto(`${URL}/#/apps/shop`);
await follow(editor, '.title', 'Edit');
const written = await editor.getByLabel('compose.yaml').inputValue();
assert.match(written, /^# Written by hand/);
assert.equal(await editor.getByLabel('Variables').inputValue(), 'GREETING=hello-from-env');
assert.equal(await editor.getByLabel('Path').inputValue(), 'site.conf');
await editor.getByLabel('compose.yaml').fill(written.replace('command: []', 'command: [--crash]'));
await editor.locator('fieldset textarea').fill('version 2\n');
await editor.getByLabel('Message for the history').fill('try a flag');
await isAccessible(editor, 'editor');
await press(editor, 'Plan');
await sees(editor, '#plan', /config \S*site.conf/);
await press(editor, 'Apply');
await sees(editor, '#release h2', 'Revision 2 paused');
await follow(editor, '#release', 'History and rollback');
await sees(editor, '#history', 'try a flag');
await sees(editor, '#verdict', /Revision 2 paused.*--revision 1/s);
await isAccessible(editor, 'paused');
await act(editor, '#verdict', 'Go back', 'quelea rollback shop/ --revision 1');
await sees(editor, '#history tr', /served.*rollback to revision 1/s);
await follow(editor, '.title', 'Edit');
await editor.reload();
assert.equal(await editor.getByLabel('compose.yaml').inputValue(), written);
await editor.close();
console.error('ok: an edit, a paused release and its advice');

const stranger = await signIn('eve', 1440);
await sees(stranger, 'body', 'eve@example.com is in no group that has a role');
// Somebody else's answer of the provider signs nobody in.
await stranger.goto(`${URL}/callback?code=stolen&state=guessed`);
await sees(stranger, 'body', 'this sign-in has expired');
console.error('ok: without a group');

provider.kill('SIGKILL');
await quelea('run hello --name phone/crash --detach -- --crash');
await stranger.goto(URL);
await stranger.getByLabel('Token').fill(await quelea('serve token add screen --role viewer'));
await press(stranger, 'Sign in with the token');
await sees(stranger, '#member', 'token:screen as viewer');
assert.equal(await stranger.locator('#menu').getByText('Deploy').count(), 0);
await sees(stranger, '#attention', 'keeps crashing');
await quelea('serve token rm screen');
await sees(stranger, '#sign-in', 'unknown or revoked');
console.error('ok: with a token, while the provider is down');

await browser.close();
process.exit();
