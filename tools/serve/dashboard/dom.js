// Builds and updates elements. Data only ever becomes text nodes and attribute values.

export const $ = (id) => document.getElementById(id);
export const byName = new Intl.Collator('en', { numeric: true }).compare;
export const clock = (ms) => new Date(ms).toTimeString().slice(0, 8);
export const count = (n, noun) => `${n} ${noun}${n === 1 ? '' : 's'}`;

export function bytes(n) {
  const power = Math.min(4, Math.floor(Math.log2(n || 1) / 10));
  const value = n / 1024 ** power;
  return `${value.toFixed(power && value < 100 ? 1 : 0)} ${['B', 'KiB', 'MiB', 'GiB', 'TiB'][power]}`;
}

export function ago(ms) {
  if (!ms) return 'never';
  const seconds = Math.max(0, (Date.now() - ms) / 1000);
  const units = [['d', 86400], ['h', 3600], ['min', 60]];
  const [unit, length] = units.find(([, length]) => seconds >= 2 * length) ?? ['s', 1];
  return `${Math.floor(seconds / length)} ${unit} ago`;
}

/** Control characters and overrides of the text direction are shown as escapes. */
export const printable = (text) =>
  text.replace(/[\0-\x08\x0b-\x1f\x7f-\x9f\u202a-\u202e\u2066-\u2069]/g, (c) => `\\u{${c.charCodeAt().toString(16)}}`);

/**
 * Children and attributes that are `false` or absent are left out.
 * @type {(tag: string, attributes: object, ...children: any[]) => any}
 */
export function h(tag, attributes, ...children) {
  const element = ['svg', 'path'].includes(tag)
    ? document.createElementNS('http://www.w3.org/2000/svg', tag)
    : document.createElement(tag);
  const isPresent = (value) => value !== false && value != null;
  for (const name in attributes) if (isPresent(attributes[name])) element.setAttribute(name, attributes[name]);
  const all = children.flat(Infinity).filter(isPresent);
  element.append(...all.map((child) => (child instanceof Node ? child : printable(String(child)))));
  return element;
}

/** Replaces only the children that differ, so that focus, input and screen readers keep their place. */
export function show(parent, ...children) {
  const href = document.activeElement.getAttribute('href');
  patch(parent, h('div', {}, ...children));
  if (href && document.activeElement === document.body) {
    parent.querySelector(`[href="${CSS.escape(href)}"]`)?.focus({ preventScroll: true });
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

export const link = (path, ...text) => h('a', { href: `#/${path}` }, ...text);
export const qualified = (name) => (name.includes('/') ? name : `default/${name}`);
/** A link to an object; `section` is `apps`, `volumes` or `nodes`. */
export const named = (section, name) =>
  link(`${section}/${section === 'nodes' ? name : qualified(name)}`, name.replace(/^default\//, ''));
export const joined = (items) => items.map((item, n) => [n > 0 && ', ', item]);
export const toned = (tone, text) => h('span', { class: tone }, text);
export const badge = (tone, text) => h('span', { class: `badge ${tone}` }, text);
export const note = (...text) => h('p', { class: 'muted' }, ...text);
export const code = (text) => h('code', {}, text);
export const facts = (all) =>
  h('dl', {}, Object.entries(all).map(([term, value]) => value && [h('dt', {}, term), h('dd', {}, value)]));

export function time(ms) {
  const date = new Date(ms);
  const day = date.toDateString() === new Date().toDateString() ? '' : date.toDateString().slice(4, 11);
  return h('time', { title: date.toJSON() }, day + clock(ms));
}

export function meter(label, used, total, unit) {
  const attributes = { value: used, max: total || 1, high: 0.85 * total, optimum: 0, 'aria-label': label };
  return [h('meter', attributes), ` ${unit(used)} of ${unit(total)}`];
}

/** `columns` maps headings to functions of a row; a column that is `false` is left out. */
export function table(rows, empty, columns, limit = 100) {
  if (!rows.length) return [note(empty)];
  const shown = Object.entries(columns).filter(([, cell]) => cell);
  const head = h('thead', {}, h('tr', {}, shown.map(([heading]) => h('th', {}, heading))));
  const line = (row) => h('tr', {}, shown.map(([heading, cell]) => h('td', { 'data-label': heading }, cell(row))));
  const more = rows.length > limit && note(`The first ${limit} of ${rows.length}.`);
  return [h('table', {}, head, h('tbody', {}, rows.slice(0, limit).map(line))), more];
}
