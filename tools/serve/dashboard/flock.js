// The apps and nodes of the flock, kept live by the watch stream and the event log.

import { call, get, sleep, view } from './api.js';
import { $, byName, show } from './dom.js';

export const TONES = ['bad', 'warn', 'good', 'muted'];
/** `apps` and `nodes` are absent until they have been read. `may` says what the link and the key allow. */
/** @type {any} */
export const flock = { may: {}, onchange() {} };
const failures = new Map();

export const allApps = () => [...flock.apps.values()].sort((a, b) => a.rank - b.rank || byName(a.name, b.name));
export const isHealthy = (app) => app.rank >= TONES.indexOf('good');
/** Replicas that are ready in any version. Older nodes report only those of the newest. */
export const serving = (app) => app.available ?? app.ready;

/** Fewer restarts may be due to a dependency that was late. */
const RESTARTS_MAX = 3;
/** A pod that starts again and again is ready for moments. */
const CRASH_MEMORY_MS = 10_000;
const isCrashing = (pod) =>
  !pod.over && pod.node_alive && pod.restarts >= RESTARTS_MAX && (!pod.ready || Date.now() - pod.started_ms < CRASH_MEMORY_MS);

/** Returns an app's status colour and text. */
export function appState(app) {
  if (app.stopped || app.phase === 'completed') return ['muted', app.phase];
  if (app.undone) return ['warn', 'rolled back'];
  if (app.fault || app.phase === 'failed') return ['bad', app.phase === 'failed' ? 'failed' : 'update failed'];
  if (app.pods.some(isCrashing)) return ['bad', 'keeps crashing'];
  // Its pods come and go with each backup, whose failure has an alert of its own.
  if (app.name === 'quelea-system/backup') return ['good', app.pods.length ? 'backing up' : 'idle'];
  if (app.next_run) return ['good', 'scheduled'];
  if (app.phase === 'rolling') {
    const updated = app.pods.filter((pod) => pod.ready && pod.generation === app.generation);
    return ['warn', `updating, ${updated.length} of ${app.desired} new`];
  }
  if (app.kind === 'job' || serving(app) >= app.desired) return ['good', app.phase];
  return [serving(app) ? 'warn' : 'bad', app.phase === 'steady' ? 'degraded' : app.phase];
}

export function nodeState(node) {
  if (node.state !== 'alive') return [node.state === 'dead' ? 'bad' : 'warn', node.state];
  return node.wish ? ['warn', { cordon: 'cordoned', drain: 'drained' }[node.wish] ?? node.wish] : ['good', 'alive'];
}

/** Repeats a task forever. While it fails, the page is marked as stale. */
async function repeat(pause, task) {
  const report = (error) => {
    failures.set(task, error?.message);
    if (flock.isSignedOut) return;
    const message = [...failures.values()].find(Boolean);
    show($('offline'), message && `Not live, trying again. ${message}`);
  };
  while (!flock.isSignedOut) {
    const error = await task(report).catch((thrown) => thrown);
    report(error);
    await sleep(error ? 1000 : pause);
  }
}

export async function loadNodes() {
  flock.nodes = (await get('/v1/nodes')).nodes.sort((a, b) => byName(a.name, b.name));
  // An app that has stopped crashing sends no news.
  flock.apps?.forEach((app) => (app.rank = TONES.indexOf(appState(app)[0])));
  flock.onchange();
}

async function watchApps(connected) {
  const reader = (await call('/v1/watch')).body.pipeThrough(new TextDecoderStream()).getReader();
  let [apps, rest] = [flock.apps ?? new Map(), ''];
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
        flock.onchange();
      } else if (news === 'resync') {
        apps = new Map();
      }
    }
  }
}

let cursor = 0;
async function watchNodes() {
  const since = cursor;
  // After a failure another node may answer, with cursors of its own.
  cursor = 0;
  const news = await get(`/v1/events?wait=true&since=${since}`);
  cursor = news.length ? news.at(-1).cursor + 1 : since;
  if (since && news.some((event) => event.about.startsWith('node/'))) await loadNodes();
}

/** Resolves once it is known what the link and the key allow. */
export function connect() {
  repeat(0, watchApps);
  repeat(3000, loadNodes);
  repeat(30, watchNodes);
  return new Promise((done) => repeat(60_000, async () => {
    const { flock: name, may, member } = await view('session');
    Object.assign(flock, { name, may, member });
    done();
  }));
}
