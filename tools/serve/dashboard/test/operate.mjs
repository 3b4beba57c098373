// An operator's work on a real flock of four nodes, and the limits of links and keys.

import assert from 'node:assert/strict';
import { writeFileSync } from 'node:fs';
import { request } from 'node:http';
import { act, browser, dashboard, follow, isAccessible, newPage, quelea, run, sees } from './browser.mjs';

const { SCRATCH, SCREENSHOTS, RESTIC } = process.env;
const MARKUP = '<img src=x onerror=alert(1)>';
const json = async (line) => JSON.parse(await quelea(`${line} -o json`));
const deploy = (spec, flags = '--timeout=60') => {
  const file = `${SCRATCH}/${/app = '\w+\/(\w+)'/.exec(spec)[1]}.toml`;
  writeFileSync(file, spec);
  return quelea(`run ${file} ${flags}`);
};
const worker = (script) => `app = 'shop/worker'
drain = '0s'
update = { on_failure = 'pause', watch = '3s' }
[[container]]
name = 'c'
image = 'restic'
init = true
command = ['sh', '-c', '${script}']`;

await run('sh', '-ec', `mkdir -p restic/bin restic/etc; cp ${RESTIC} $(which busybox) restic/bin
  for name in sh cat sleep stty find stat mkdir chown chmod rm; do ln -s busybox restic/bin/$name; done
  ldd /bin/sh | grep -o '/[^ ]*' | xargs cp -L --parents -t restic
  echo root:x:0:0::/:/bin/sh >restic/etc/passwd; echo test-password >password`);
await quelea('image pack restic --out restic.oci --tag restic');
await quelea('image import restic.oci');
await quelea('volume create shop/files --on n4');
await deploy(`app = 'shop/files'
drain = '0s'
volume = [{ name = 'files', kind = 'named' }]
[[container]]
name = 'c'
image = 'restic'
init = true
command = ['sleep', '9999']
mounts = [{ volume = 'files', path = '/files' }]`);
await quelea('exec shop/files -- sh -c', 'echo precious >/files/note');
await quelea(`backup enable ${SCRATCH}/repository --every 1m --image restic --password-file password`);
await quelea('backup now');
// Its backup is overdue after two periods, which pass during the first tests.
await quelea('dev kill n4');
await quelea('secret set shop/key --from-command', 'echo sesame');
await Promise.all([
  quelea('run hello --name shop/web --replicas 3 -p shop.localhost:8080/https'),
  quelea('run hello --name shop/api --replicas 2 -p shop.localhost/api:8080/https'),
  deploy(worker(String.raw`printf "found \033]0;title\007${MARKUP}\nother\n"; exec sleep 9999`)),
]);
// Chart data for the screenshots: 60 s of requests through the ingress.
for (let second = 0; SCREENSHOTS && second < 60; second++) {
  const url = `https://shop.localhost/kilobyte?[1-${Math.round(150 + 120 * Math.sin(second / 9))}]`;
  await run('sh', '-c', 'curl -sk "$0" >/dev/null; sleep 1', url);
}
const [link, readOnly] = await dashboard();
const page = await newPage();
await page.goto(link);
const section = (name) => follow(page, '#menu', name);
const tab = (name) => follow(page, '.tabs', name);

const tests = {
  async 'a failed deployment is explained and rolled back'() {
    await assert.rejects(deploy(worker('echo cannot reach the database; exit 3')), { code: 4 });
    await sees(page, '#attention', 'update failed');
    await isAccessible(page, 'overview');
    await follow(page, '#attention', 'shop/worker');
    await sees(page, '#why', 'cannot reach the database');
    await isAccessible(page, 'failure');
    await tab('History');
    await follow(page, '#history', 'diff');
    await sees(page, '#diff ins', 'exit 3');
    await sees(page, '#diff del', 'sleep 9999');
    await page.reload();
    await sees(page, '#diff ins', 'exit 3');
    await isAccessible(page, 'history');
    await act(page, '.title', 'Roll back', 'quelea rollback shop/worker');
    await sees(page, '#about', /steady 1 of 1 ready.*generation 3/);
    await tab('Spec');
    await sees(page, '#spec', 'sleep 9999');
    await tab('Events');
    await sees(page, '#events', 'dev: run app/shop/worker, generation 3');
  },

  async 'logs are searched, and stay text'() {
    await section('Logs');
    await page.getByLabel('Project or app').selectOption('shop/worker');
    await sees(page, '.log', 'other');
    await page.getByLabel('Search').fill('^found');
    await page.keyboard.press('Enter');
    await sees(page, '#logs', "quelea logs shop/worker --grep '^found'");
    assert.match(await page.locator('.log').innerText(), /^\S+ found \\u\{1b\}\]0;title\\u\{7\}<img src=x onerror=alert\(1\)>\s*$/);
    await isAccessible(page, 'logs');
  },

  async 'a command runs in a pod'() {
    await page.goto(link.replace(/#.*/, '#/apps/shop/worker/terminal'));
    await page.getByRole('button', { name: 'Open' }).click();
    await sees(page, '#terminal', 'quelea exec -it shop/worker.0 -- /bin/sh');
    await sees(page, '#screen', '#');
    await page.keyboard.type('echo $QUELEA_POD $((6 * 7)); stty size\n');
    await sees(page, '#screen', /worker\.0 42.*\d\d \d\d\d/s);
    await isAccessible(page, 'terminal');
    await page.locator('#screen').click();
    await page.keyboard.type('exit 7\n');
    await sees(page, '#terminal', 'exited with code 7');
  },

  async 'a node is drained, and an app scaled, by keyboard alone'() {
    const press = async (keys) => {
      for (const key of keys.split(' ')) await page.keyboard.press(key);
    };
    await section('Overview');
    await sees(page, '#apps', 'shop/web');
    await press('/ w e b Tab Tab Enter');
    await sees(page, 'h1', 'shop/web');
    await press('Tab 5 Enter');
    await sees(page, '#command', 'quelea scale shop/web 5');
    await isAccessible(page, 'command');
    await press('Tab Enter');
    await sees(page, '#question', 'Done');
    await press('Enter');
    await sees(page, '#about', '5 of 5 ready');
    await sees(page, '#charts', 'peak');
    await isAccessible(page, 'app');

    await section('Overview');
    await page.locator('.tiles a').first().focus();
    await press('ArrowRight ArrowRight ArrowRight Enter');
    await sees(page, '#resources', 'Disk used');
    await sees(page, '#pods', 'shop/web');
    await isAccessible(page, 'node');
    await press('Tab Tab Enter');
    await sees(page, '#command', 'quelea node drain n3');
    await press('Tab Enter');
    await sees(page, '#question', 'Done');
    await press('Enter');
    await sees(page, '#about', 'drained');
    await sees(page, '#pods', 'None.');
    assert.equal((await json('ps shop/web')).pods.filter((pod) => pod.ready && pod.node !== 'n3').length, 5);
    await act(page, '.title', 'Uncordon', 'quelea node uncordon n3');
  },

  async 'a read-only link or key changes nothing, and other origins are refused'() {
    await quelea('operator add wall --read-only --no-logs --out wall');
    const [withKey] = await dashboard('--flock', `${SCRATCH}/wall`);
    for (const url of [readOnly, withKey]) {
      const wall = await newPage();
      await wall.goto(`${url}/apps/shop/web`);
      await sees(wall, '#why', 'shop/web');
      assert.equal(await wall.locator('main button').count(), 0);
      assert.doesNotMatch(await wall.locator('.tabs').innerText(), /Logs|Terminal/);
      await wall.close();
    }
    const status = (url, path, { words, origin } = {}) => new Promise((done, fail) => {
      const token = url.split('#')[1];
      const socket = {
        connection: 'upgrade', upgrade: 'websocket', 'sec-websocket-version': 13,
        'sec-websocket-key': 'dGhlIHNhbXBsZSBub25jZQ==', 'sec-websocket-protocol': `quelea-terminal, ${token}`,
      };
      const plain = { authorization: `Bearer ${token}`, 'content-type': 'application/json' };
      const headers = { ...(path === terminal ? socket : plain), origin: origin ?? new URL(url).origin };
      const end = (response) => (done(response.statusCode), response.socket.destroy());
      request(new URL(path, url), { method: words ? 'POST' : 'GET', headers }, end)
        .on('upgrade', end).on('error', fail).end(words && JSON.stringify(words));
    });
    const terminal = '/terminal?pod=shop/worker.0&argv=["sh"]&columns=80&rows=24';
    const [words, origin] = [['scale', 'shop/web', '0'], 'http://127.0.0.1:1'];
    for (const [expected, ...call] of [
      [101, link, terminal], [403, link, terminal, { origin }], [403, readOnly, terminal], [403, `${link}x`, terminal],
      [200, link, '/v1/nodes'], [403, link, '/v1/nodes', { origin }], [403, `${link}x`, '/v1/nodes'],
      [403, link, '/command', { words, origin }], [403, readOnly, '/command', { words }],
      [403, link, '/command', { words: ['secret', 'get', 'shop/key'] }],
      [403, readOnly, '/view/logs?name=shop/worker'], [403, readOnly, '/view/spec?name=shop/worker'],
      [422, link, '/view/why?name=../../x'],
    ]) {
      assert.equal(await status(...call), expected, JSON.stringify(call));
    }
    // A page of another origin gets no terminal in a real browser either, even with the token.
    const stranger = await newPage();
    await stranger.route('**/stranger', (route) => route.fulfill({ contentType: 'text/html', body: '' }));
    await stranger.goto(new URL('/stranger', withKey).href);
    const connect = ([url, token]) => new Promise((done) => {
      const socket = new WebSocket(url, ['quelea-terminal', token]);
      socket.onopen = socket.onerror = (event) => done(event.type);
    });
    const socket = [new URL(terminal, link).href.replace('http', 'ws'), link.split('#')[1]];
    assert.deepEqual([await stranger.evaluate(connect, socket), await page.evaluate(connect, socket)], ['error', 'open']);
    await stranger.close();
    assert.equal((await json('ps shop/web')).apps[0].desired, 5);
  },

  async 'every list shows its objects'() {
    for (const [name, text] of [
      ['Apps', /shop.*unhealthy.*shop\/api/s], ['Nodes', /n4\s*dead/], ['Hosts', 'days left'], ['Images', 'restic'],
      ['Secrets', 'shop/key'], ['Events', 'node n4 did not answer'], ['Alerts', 'NodeDown'],
    ]) {
      await section(name);
      await sees(page, 'main', text);
      await isAccessible(page, name.toLowerCase());
    }
    await act(page, 'tr:has-text("NodeDown")', 'Silence', 'quelea alert silence NodeDown n4 --for 1h');
    await sees(page, 'tr:has-text("NodeDown")', 'silenced');
    await act(page, '#silences', 'End', 'quelea alert unsilence NodeDown n4');
    await section('Apps');
    await follow(page, '#projects', 'shop');
    await sees(page, '#contents', 'shop/files');
  },

  async 'an overdue backup is found and run, and the volume is restored'() {
    await section('Overview');
    await sees(page, '#attention', 'the backup of shop/files is overdue', 180_000);
    await follow(page, '#attention tr:has-text("overdue")', 'shop/files');
    await sees(page, '#about', /overdue.*n4 is down/s);
    const item = async () => (await json('backup ls')).find((item) => item.item === 'shop/files');
    const before = await item();
    await act(page, '.title', 'Back up now', 'quelea backup now --detach');
    await quelea('dev start n4');
    await sees(page, '#about', /ok last good \d+ s ago/);
    const after = await item();
    assert(after.request > before.request && after.snapshot !== before.snapshot, JSON.stringify([before, after]));
    await quelea('backup enable --every 24h');
    await sees(page, '#apps', 'steady');
    await sees(page, '#snapshots tbody tr', 'Restore');
    await isAccessible(page, 'volume');

    await quelea('exec shop/files -- rm /files/note');
    await act(page, '#apps', 'Stop', 'quelea stop shop/files');
    await act(page, '#snapshots', 'Restore', 'quelea backup restore shop/files --from');
    await act(page, '#apps', 'Start', 'quelea start shop/files');
    assert.equal(await quelea('exec shop/files -- cat /files/note'), 'precious\n');
    await section('Volumes');
    await isAccessible(page, 'volumes');
  },

  async 'the page outlives its node'() {
    await quelea('dev kill n1');
    await sees(page, '#summary', '3 of 4 nodes alive');
  },
};

for (const [name, test] of Object.entries(tests)) {
  await test();
  console.error(`ok: ${name}`);
}
await browser.close();
process.exit();
