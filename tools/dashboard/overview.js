// The first view, kept live by the watch stream and the event log.

import {
  $, appState, byName, bytes, call, clock, flock, get, h, link, nodeState, serving, show, sleep, table, toned,
} from './base.js';
import { open, renderDetail } from './detail.js';

/** Above this count, nodes are drawn as squares. */
const CARDS_MAX = 24;
const TONES = ['bad', 'warn', 'good', 'muted'];
const failures = new Map();
let events = [];
let routes = [];
/** The node grid is a single tab stop. */
let tabStop;

const matches = (text) => text.toLowerCase().includes($('filter').value.trim().toLowerCase());

function renderSummary() {
  const alive = flock.nodes.filter((node) => node.state === 'alive').length;
  const fine = [...flock.apps.values()].filter((app) => app.rank >= TONES.indexOf('good')).length;
  const part = (n, all, words) => toned(n < all ? 'bad' : 'good', `${n} of ${all} ${words}`);
  show($('summary'), part(alive, flock.nodes.length, 'nodes alive'), ' · ',
    part(fine, flock.apps.size, 'apps healthy'));
  renderDetail();
}

function renderApps() {
  const apps = [...flock.apps.values()].filter((app) => matches(app.name));
  apps.sort((a, b) => a.rank - b.rank || byName(a.name, b.name));
  show($('apps'), table(apps, flock.apps.size ? 'No app matches.' : 'None yet: quelea run IMAGE', {
    App: (app) => link('app', app.name),
    Ready: (app) => `${serving(app)}/${app.desired}`,
    State: (app) => toned(...appState(app)),
    Restarts: (app) => app.pods.reduce((sum, pod) => sum + pod.restarts, 0),
  }));
  renderSummary();
}

function renderNodes() {
  const labels = (node) => Object.entries(node.labels).map((pair) => pair.join('='));
  const nodes = flock.nodes.filter((node) => matches(`${node.name} ${node.state} ${labels(node)}`));
  const racks = [...Map.groupBy(nodes, (node) => node.labels.rack ?? '')];
  racks.sort(([a], [b]) => byName(a, b));
  const stop = nodes.find((node) => `node:${node.name}` === tabStop) ?? racks[0]?.[1][0];
  const dense = nodes.length > CARDS_MAX;
  const tile = (node) => {
    const [tone, state] = nodeState(node);
    const common = { class: tone, 'data-open': `node:${node.name}`, tabindex: node === stop ? 0 : -1 };
    const title = `${node.name}, ${state}`;
    return dense
      ? h('button', { ...common, title, 'aria-label': title }, { bad: '×', warn: '!' }[tone] ?? '')
      : h('button', common, title, h('small', {}, `pods: ${node.pods}`),
        h('small', {}, `${bytes(node.memory_free_bytes)} free`));
  };
  $('nodes').classList.toggle('dense', dense);
  show($('nodes'), racks.map(([rack, members]) => {
    const name = rack ? `rack ${rack}` : 'no rack';
    return h('div', { role: 'group', 'aria-label': name },
      h('small', {}, name), h('div', { class: 'tiles' }, members.map(tile)));
  }));
  renderSummary();
}

function certificate(route) {
  if (route.errors.length) return toned('bad', route.errors.join(' '));
  if (!route.expires_s) return route.tls === 'none' ? 'none' : toned('warn', 'pending');
  const days = Math.floor((route.expires_s - Date.now() / 1000) / 86400);
  return toned(days < 7 ? 'warn' : 'good', `${route.tls}, ${days} days left`);
}

function renderHosts() {
  const shown = routes.filter((route) => matches(`${route.host} ${route.app}`));
  shown.sort((a, b) => b.errors.length - a.errors.length);
  show($('hosts'), table(shown, 'None: quelea run IMAGE -p HOST:PORT/https', {
    Host: (route) => route.host + route.path.replace(/\/$/, ''),
    App: (route) => link('app', route.app),
    Certificate: certificate,
  }));
}

/** Repeats a task forever. While it fails, the page is marked as stale. */
async function repeat(pause, task) {
  const report = (error) => {
    failures.set(task, error?.message);
    const message = [...failures.values()].find(Boolean);
    show($('offline'), message ? `Not live, trying again. ${message}` : []);
  };
  for (;;) {
    const error = await task(report).catch((thrown) => thrown);
    report(error);
    await sleep(error ? 1000 : pause);
  }
}

async function loadNodes() {
  const { nodes, answered_by } = await get('/v1/nodes');
  flock.nodes = nodes.sort((a, b) => byName(a.name, b.name));
  show($('events-title'), `Events on ${answered_by}`);
  renderNodes();
}

async function watchApps(connected) {
  const reader = (await call('/v1/watch')).body.pipeThrough(new TextDecoderStream()).getReader();
  let [apps, rest] = [flock.apps, ''];
  for (;;) {
    // A node sends a heartbeat every 15 s; one without power never closes the stream.
    const silence = setTimeout(() => reader.cancel(), 25_000);
    const { value, done } = await reader.read().finally(() => clearTimeout(silence));
    if (done) throw new Error('The node does not answer.');
    const lines = (rest + value).split('\n');
    rest = lines.pop();
    for (const news of lines.map((line) => JSON.parse(line))) {
      const name = `${news.app?.namespace}/${news.app?.app}`;
      if (news.app?.summary) {
        const app = { ...news.app.summary, name, pods: news.app.pods };
        apps.set(name, { ...app, rank: TONES.indexOf(appState(app)[0]) });
      } else if (news.app) {
        apps.delete(name);
      } else if (news.now) {
        flock.apps = apps;
        connected();
        renderApps();
      } else if (news === 'resync') {
        apps = new Map();
      }
    }
  }
}

async function pollEvents() {
  // After a failure the log is reloaded.
  const before = events.splice(0);
  const news = await get(`/v1/events?wait=true&since=${(before[0]?.cursor ?? -1) + 1}`);
  events = [...news.reverse(), ...before].slice(0, 10);
  show($('events'), table(events, 'None.', {
    Time: (event) => h('time', {}, clock(event.at_ms)),
    Event: (event) => [toned('muted', `${event.about} `), event.message],
  }));
  if (before.length && news.some((event) => event.about.startsWith('node/'))) await loadNodes();
}

repeat(0, watchApps);
repeat(3000, loadNodes);
repeat(30, pollEvents);
repeat(30_000, async () => {
  show($('flock'), (await get('/v1/status')).flock);
  routes = await get('/ingress');
  renderHosts();
});

$('filter').oninput = () => [renderApps, renderNodes, renderHosts].forEach((render) => render());
$('nodes').onkeydown = (event) => {
  const tiles = [...$('nodes').querySelectorAll('button')];
  const step = { ArrowRight: 1, ArrowDown: 1, ArrowLeft: -1, ArrowUp: -1 }[event.key];
  const next = tiles[tiles.indexOf(event.target) + step];
  if (!next) return;
  event.preventDefault();
  tiles.forEach((tile) => (tile.tabIndex = tile === next ? 0 : -1));
  tabStop = next.dataset.open;
  next.focus();
};
addEventListener('keydown', (event) => {
  if (event.key !== '/' || event.target.matches('input')) return;
  event.preventDefault();
  $('filter').focus();
});
addEventListener('click', ({ target }) => {
  const opener = target.closest('[data-open]');
  if (opener) open(...opener.dataset.open.split(':'));
});
addEventListener('hashchange', () => location.reload());
