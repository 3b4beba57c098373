// The panel of one app or node: state, actions, history, pods, why and logs.

import {
  $, appState, byName, call, flock, get, h, link, mayOperate, nodeState, note, serving, show, sleep, table, toned,
} from './base.js';
import { charts } from './charts.js';

/** What the panel shows. Responses for an earlier one are dropped. */
let current;

const command = async (words) => (await call('/command', words)).text();
const message = (error) => error.message;

function action(label, words, ...inputs) {
  const form = h('form', {}, ...inputs, ' ', h('button', {}, label));
  form.onsubmit = (event) => {
    event.preventDefault();
    const all = [...words, ...inputs.map((input) => input.value)];
    show($('command'), `quelea ${all.join(' ')}`);
    $('confirm').returnValue = '';
    $('confirm').onclose = async () => {
      if ($('confirm').returnValue !== 'run') return;
      show($('result'), `$ quelea ${all.join(' ')}\n`, await command(all).catch(message));
    };
    $('confirm').showModal();
  };
  return form;
}

function actions(kind, name) {
  if (kind === 'node') return [action('Drain', ['drain', name]), action('Uncordon', ['uncordon', name])];
  const app = flock.apps.get(name);
  const count = h('input', { type: 'number', min: 0, required: '', 'aria-label': 'Replicas' });
  count.value = app?.desired ?? 0;
  const scale = app?.kind === 'service' ? [action('Scale', ['scale', name], count)] : [];
  return [...scale, action('Restart', ['restart', name]), action('Roll back', ['rollback', name])];
}

function about(app, node) {
  if (app) {
    const facts = ` · ${serving(app)} of ${app.desired} ready · generation ${app.generation}`;
    return h('p', {}, toned(...appState(app)), `${facts} by ${app.operator}`);
  }
  if (!node) return note('It is gone.');
  return [
    h('p', {}, toned(...nodeState(node)), ` · ${node.address} · Linux ${node.kernel}`),
    note(Object.entries(node.labels).map((pair) => pair.join('=')).join(', ')),
    ...node.conditions.map((text) => h('p', { class: 'warn' }, text)),
  ];
}

export function renderDetail() {
  if (!current) return;
  const { kind, name } = current;
  const app = flock.apps.get(name);
  show($('about'), about(app, flock.nodes.find((node) => node.name === name)));
  const all = () => [...flock.apps.values()].flatMap((other) => other.pods);
  const pods = app?.pods ?? all().filter((pod) => pod.node === name);
  const serves = (pod) => pod.ready && pod.node_alive;
  const state = (pod) => (pod.node_alive ? `${pod.state} ${pod.reason}` : 'lost');
  pods.sort((a, b) => serves(a) - serves(b) || byName(a.name, b.name));
  show($('pods'), table(pods, 'None.', {
    Pod: (pod) => pod.name,
    ...(kind === 'app'
      ? { Node: (pod) => link('node', pod.node) }
      : { App: (pod) => link('app', `${pod.namespace}/${pod.app}`) }),
    State: (pod) => (serves(pod) ? toned('good', 'ready') : toned('warn', state(pod))),
    Version: (pod) => pod.generation,
    Restarts: (pod) => pod.restarts,
  }));
}

async function history({ kind, name }) {
  const seconds = Number($('range').value);
  const step = seconds > 3600 ? 300 : 10;
  const since = Math.ceil((Date.now() / 1000 - seconds) / step) * step;
  const scope = kind === 'app' ? { prefix: `${name}.` } : { prefix: '@machine', node: name };
  const { series, silent } = await get(`/history?${new URLSearchParams({ since, step, ...scope })}`);
  const missing = silent.length ? [note(`No answer from ${silent.join(', ')}.`)] : [];
  return [...charts(series, step), ...missing];
}

async function texts({ name }) {
  const parts = [h('h3', {}, 'Why'), h('pre', {}, (await get(`/v1/apps/${name}/why`)).text)];
  if (!mayOperate) return parts;
  const logs = (await command(['logs', name]).catch(message)).replace(/\x1b\[[0-9;]*m/g, '');
  const last = logs.split('\n').slice(-50).join('\n');
  return [...parts, h('h3', {}, 'Logs'), h('pre', {}, last || 'None.')];
}

async function fill(id, load, subject) {
  const content = await load(subject).catch((error) => note(error.message));
  if (current === subject) show($(id), content);
}

async function poll(id, load, pause) {
  for (const subject = current; current === subject; await sleep(pause)) await fill(id, load, subject);
}

export function open(kind, name) {
  current = { kind, name };
  show($('title'), name);
  ['result', 'charts', 'texts'].forEach((id) => show($(id)));
  $('actions').replaceChildren(...(mayOperate ? actions(kind, name) : []));
  renderDetail();
  $('detail').showModal();
  $('detail').querySelector('button').focus();
  poll('charts', history, 10_000);
  if (kind === 'app') poll('texts', texts, 2000);
}

$('range').onchange = () => fill('charts', history, current);
$('detail').onclose = () => {
  if (!$('detail').open) current = undefined;
};
