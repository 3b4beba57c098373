// The flock's state, calls to `quelea dashboard`, and DOM helpers. Data only ever becomes text nodes.

const ROWS_MAX = 25;
const token = location.hash.slice(1);
export const mayOperate = token.startsWith('operate-');
export const flock = { apps: new Map(), nodes: [] };

export const $ = (id) => document.getElementById(id);
export const sleep = (ms) => new Promise((done) => setTimeout(done, ms));
export const byName = new Intl.Collator('en', { numeric: true }).compare;
export const clock = (ms) => new Date(ms).toTimeString().slice(0, 8);
export const bytes = (n) =>
  n < 2 ** 30 ? `${(n / 2 ** 20).toFixed(0)} MiB` : `${(n / 2 ** 30).toFixed(1)} GiB`;

export async function call(path, body) {
  const headers = { authorization: `Bearer ${token}`, 'content-type': 'application/json' };
  const post = body && { method: 'POST', body: JSON.stringify(body) };
  const response = await fetch(path, { headers, ...post });
  if (!response.ok) throw new Error(await response.text());
  return response;
}
export const get = async (path) => (await call(path)).json();

export function h(tag, attributes, ...children) {
  const element = ['svg', 'path'].includes(tag)
    ? document.createElementNS('http://www.w3.org/2000/svg', tag)
    : document.createElement(tag);
  for (const name in attributes) element.setAttribute(name, attributes[name]);
  element.append(...children.flat());
  return element;
}

/** Replaces only the children that differ, so that focus, selection and screen readers keep their place. */
export function show(parent, ...children) {
  const focus = document.activeElement.dataset.open;
  patch(parent, h('div', {}, ...children));
  if (focus && document.activeElement === document.body) {
    parent.querySelector(`[data-open="${CSS.escape(focus)}"]`)?.focus({ preventScroll: true });
  }
}

function patch(parent, wanted) {
  const [before, after] = [[...parent.childNodes], [...wanted.childNodes]];
  after.forEach((node, n) => {
    const old = before[n];
    if (!old) parent.append(node);
    else if (old.isEqualNode(node)) return;
    else if (old.cloneNode().isEqualNode(node.cloneNode())) patch(old, node);
    else old.replaceWith(node);
  });
  before.slice(after.length).forEach((old) => old.remove());
}

export const link = (kind, name) => h('button', { 'data-open': `${kind}:${name}` }, name);
export const toned = (tone, text) => h('span', { class: tone }, text);
export const note = (text) => h('p', { class: 'muted' }, text);

/** `columns` maps headings to functions of a row. */
export function table(rows, empty, columns) {
  if (!rows.length) return [note(empty)];
  const head = h('tr', {}, Object.keys(columns).map((heading) => h('th', {}, heading)));
  const line = (row) => h('tr', {}, Object.values(columns).map((cell) => h('td', {}, cell(row))));
  const more = rows.length > ROWS_MAX ? `${ROWS_MAX} of ${rows.length}, problems first.` : '';
  return [h('table', {}, head, rows.slice(0, ROWS_MAX).map(line)), note(more)];
}

/** Returns an app's status colour and text. */
export function appState(app) {
  if (app.fault || app.phase === 'failed') return ['bad', `${app.phase} ${app.fault}`];
  if (app.stopped || app.phase === 'completed') return ['muted', app.phase];
  if (app.next_run) return ['good', `next run ${app.next_run}`];
  if (app.phase === 'rolling') {
    const updated = app.pods.filter((pod) => pod.ready && pod.generation === app.generation);
    return ['warn', `updating, ${updated.length} of ${app.desired} new`];
  }
  if (app.kind === 'job' || serving(app) >= app.desired) return ['good', app.phase];
  return [serving(app) ? 'warn' : 'bad', app.phase === 'steady' ? 'degraded' : app.phase];
}

// Replicas that are ready in any version. Older nodes report only those of the newest.
export function serving(app) {
  return app.available ?? app.ready;
}

export function nodeState(node) {
  if (node.state !== 'alive') return [node.state === 'dead' ? 'bad' : 'warn', node.state];
  return node.wish ? ['warn', node.wish] : ['good', 'alive'];
}
