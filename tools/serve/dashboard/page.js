// The parts of the current view, which keep themselves up to date until the view is left.

import { search } from './api.js';
import { $, h, link, note, show } from './dom.js';
import { flock } from './flock.js';

let page = { renderers: [], loaders: [], closers: [] };

/** The path and the query of the address. */
export function address() {
  const [path, query] = location.hash.slice(2).split('?');
  return { path, query: Object.fromEntries(new URLSearchParams(query)) };
}

/** Ends all work of the current view. */
export function leave() {
  page.closers.forEach((close) => close());
  page = { renderers: [], loaders: [], closers: [] };
}

/** Shows the view that `build` returns. */
export function enter(build) {
  leave();
  $('view').replaceChildren(...h('div', {}, build()).childNodes);
}

export const onLeave = (close) => page.closers.push(close);
export const render = () => page.renderers.forEach((renderer) => renderer());
export const reload = () => page.loaders.forEach((load) => load());

/** A part that is drawn again when the flock or the filter changes. */
export function live(draw) {
  const element = h('div', {});
  const renderer = () => show(element, flock.apps && flock.nodes ? draw() : note('Loading…'));
  page.renderers.push(renderer);
  renderer();
  return element;
}

/**
 * Loads data again after `pause`, after a command, and when the view's form changes. A slow flock is
 * asked less often. Returns a function that makes a part of that data.
 */
export function source(load, pause) {
  const own = page;
  let [state, timer, latest] = [{}, 0, 0];
  const loader = async () => {
    clearTimeout(timer);
    const [began, turn] = [performance.now(), ++latest];
    const isHidden = document.hidden && state.data;
    const next = isHidden ? state : await load().then((data) => ({ data }), (error) => ({ error }));
    if (page !== own || turn !== latest) return;
    state = next;
    render();
    if (pause) timer = setTimeout(loader, Math.max(pause, 4 * (performance.now() - began)));
  };
  page.loaders.push(loader);
  onLeave(() => clearTimeout(timer));
  loader();
  const waiting = (error) => (error ? h('p', { class: 'warn' }, error.message) : note('Loading…'));
  return (draw, otherwise = waiting) => live(() => (state.data ? draw(state.data) : otherwise(state.error)));
}

/** Whether a row passes the filter. */
export function matches(...texts) {
  return texts.join(' ').toLowerCase().includes((address().query.q ?? '').trim().toLowerCase());
}

function setQuery(name, value) {
  const { path, query } = address();
  history.replaceState(null, '', `#/${path}${search({ ...query, [name]: value })}`);
}

export function filter(what) {
  const input = h('input', { id: 'filter', type: 'search', 'aria-label': `Filter ${what}`, placeholder: 'Filter ( / )' });
  input.value = address().query.q ?? '';
  input.oninput = () => {
    setQuery('q', input.value);
    render();
  };
  return input;
}

/** A control whose value is in the address. `options` maps values to texts; without it, text is typed. */
export function control(label, name, options, placeholder) {
  const value = address().query[name] ?? '';
  const choices = options && new Map([...options, ...(new Map(options).has(value) ? [] : [[value, value]])]);
  const input = choices
    ? h('select', { name }, [...choices].map(([value, text]) => h('option', { value }, text)))
    : h('input', { name, type: 'search', placeholder });
  input.value = value;
  input.onchange = () => {
    setQuery(name, input.value);
    reload();
  };
  return h('label', {}, label, input);
}

export function title(text, ...beside) {
  document.title = `${text} · ${flock.name} · Quelea`;
  return h('div', { class: 'top title' }, h('h1', { tabindex: -1 }, text), ...beside);
}

export const section = (id, heading, ...content) => h('section', { id }, heading && h('h2', {}, heading), ...content);
export const columns = (...sections) => h('div', { class: 'columns' }, ...sections);

/** Links to the views of one object, and the chosen one. `views` maps labels to functions. */
export function tabs(base, chosen, views) {
  const shown = Object.entries(views).filter(([, view]) => view);
  const current = shown.find(([label]) => label.toLowerCase() === chosen) ?? shown[0];
  const links = shown.map(([label], n) => link(n ? `${base}/${label.toLowerCase()}` : base, label));
  links[shown.indexOf(current)].setAttribute('aria-current', 'page');
  return [h('nav', { class: 'tabs', 'aria-label': 'Views' }, links), current[1]()];
}
