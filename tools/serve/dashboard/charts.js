// Charts of the nodes' history, summed over pods and nodes.

import { view } from './api.js';
import { bytes, clock, h, note } from './dom.js';
import { address, control, section, source } from './page.js';

const sum = (points, value) => points.reduce((total, point) => total + value(point), 0);
const total = (field) => (points) => sum(points, (point) => point[field]);
const rate = (field) => (points) => sum(points, (point) => point[field] / point.seconds);
const latency = (points) => total('latency_ms')(points) / total('requests')(points);

/** Title, value of one moment, and its unit. */
const CURVES = [
  ['CPU', rate('cpu_ms'), (n) => `${Number((n / 1000).toPrecision(2))} cores`],
  ['Memory', total('memory_bytes'), bytes],
  ['Requests', rate('requests'), (n) => `${n.toFixed(1)}/s`],
  ['Latency', latency, (n) => `${n.toFixed(1)} ms`],
  ['5xx', rate('errors'), (n) => `${n.toFixed(1)}/s`],
  ['Restarts', total('restarts'), String],
];

/** The top of a scale: the next of 1, 2, 5, 10, ... For bytes, the next power of two. */
function ceiling(peak, unit) {
  if (unit === bytes) return 2 ** Math.ceil(Math.log2(peak));
  const magnitude = 10 ** Math.floor(Math.log10(peak || 0.01));
  return magnitude * [1, 2, 5, 10].find((factor) => factor * magnitude >= peak);
}

function charts(series, asked) {
  // A busy node widens its steps; all series are brought to the widest.
  const longest = series.flatMap(({ points }) => points).reduce((most, p) => Math.max(most, p.seconds), 0);
  const step = Math.max(asked, Math.floor(longest / asked) * asked);
  const bucket = (point) => Math.floor(point.at_s / step) * step;
  const merge = (points) => ({
    ...Object.fromEntries(Object.keys(points[0]).map((field) => [field, total(field)(points)])),
    at_s: points[0].at_s,
    memory_bytes: Math.max(...points.map((point) => point.memory_bytes)),
  });
  const points = series.flatMap((one) => [...Map.groupBy(one.points, bucket).values()].map(merge));
  const moments = [...Map.groupBy(points, bucket)].sort(([a], [b]) => a - b);
  if (!moments.length) return [note('No samples yet: nodes take one every 10 s.')];
  const [first, last] = [moments[0][0], moments.at(-1)[0]];
  return CURVES.flatMap(([title, value, unit]) => {
    const curve = moments.map(([at, all]) => [at, value(all)]).filter(([, y]) => Number.isFinite(y));
    const [peakAt, peak] = curve.reduce((best, next) => (next[1] > best[1] ? next : best), [first, 0]);
    if (!peak && title !== 'CPU') return [];
    const top = ceiling(peak, unit);
    // The line breaks where nothing was sampled.
    const d = curve.map(([at, y], n) =>
      `${at - curve[n - 1]?.[0] <= step ? 'L' : 'M'}${at - first} ${100 - (100 * y) / top}h0`);
    const viewBox = `0 0 ${last - first || 1} 100`;
    return h('figure', {},
      h('figcaption', {}, `${title} ${unit(curve.at(-1)[1])}`, h('br'),
        h('small', {}, `peak ${unit(peak)} at ${clock(peakAt * 1000)}`)),
      h('div', { class: 'plot' },
        h('div', { class: 'scale' }, [top, 0].map((y) => h('small', {}, unit(y)))),
        h('svg', { viewBox, preserveAspectRatio: 'none', 'aria-hidden': true }, h('path', { d: d.join('') })),
        h('div', { class: 'top' }, [first, last].map((at) => h('small', {}, clock(at * 1000))))));
  });
}

/** The usage of an app (`name`) or of a `node`. */
export function usage(subject) {
  const history = source(async () => {
    const [seconds, step_s] = address().query.range ? [86400, 300] : [3600, 10];
    const since_s = Math.ceil((Date.now() / 1000 - seconds) / step_s) * step_s;
    return { step_s, ...(await view('usage', { ...subject, since_s, step_s })) };
  }, 10_000);
  return section('charts', false,
    h('div', { class: 'top' }, h('h2', {}, 'Usage'), control('Range', 'range', [['', 'Last hour'], ['day', 'Last day']])),
    history(({ series, step_s, silent }) => [
      h('div', { class: 'charts' }, charts(series, step_s)),
      silent.length > 0 && note(`No answer from ${silent.slice(0, 8).join(', ')}.`),
    ]));
}
