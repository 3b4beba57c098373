// What is happening: alerts, the events of all nodes, and logs.

import { action, commandLine, field } from '../actions.js';
import { view } from '../api.js';
import { badge, byName, code, h, link, named, note, table, time, toned } from '../dom.js';
import { flock } from '../flock.js';
import { address, control, filter, live, matches, section, source, title } from '../page.js';

const SECONDS = { '10m': 600, '1h': 3600, '12h': 43200, '24h': 86400 };
const RANGES = [['', 'Any time'], ['10m', 'Last 10 minutes'], ['1h', 'Last hour'], ['12h', 'Last 12 hours'], ['24h', 'Last day']];
const since = (seconds) => seconds && Math.floor(Date.now() / 1000 - seconds);

export function alertSubject({ alert, subject }) {
  if (alert === 'CertificateExpiring') return link(`hosts?q=${subject}`, subject);
  if (/^(Backup|Volume)/.test(alert)) return subject.includes('/') ? named('volumes', subject) : link('volumes', subject);
  return named(subject.includes('/') ? 'apps' : 'nodes', subject);
}

export function alerts() {
  const all = source(() => view('alerts'), 5000);
  const duration = () => field('Duration', { value: '1h', size: 3 });
  const silence = (it) => action('node', 'Silence', ['alert', 'silence', it.alert, it.subject, '--for'], duration());
  const end = (it) => action('node', 'End', ['alert', 'unsilence', it.alert || 'all', ...(it.subject ? [it.subject] : [])]);
  return [
    title('Alerts', action('node', 'Silence all', ['alert', 'silence', 'all', '--for'], duration()), filter('alerts')),
    section('alerts', false, all(({ alerts, notes }) => [
      table(alerts.filter((it) => matches(it.alert, it.subject, it.summary)), 'Nothing is firing.', {
        Alert: (it) => it.alert,
        Subject: alertSubject,
        State: (it) => badge({ firing: 'bad', pending: 'warn' }[it.state] ?? 'muted', it.state),
        Summary: (it) => [it.summary, it.detail && h('div', { class: 'muted' }, it.detail)],
        Action: flock.may.node && ((it) => it.state !== 'silenced' && silence(it)),
      }),
      notes.map((text) => note(text)),
    ])),
    section('silences', 'Silences', all(({ silences }) => table(silences, 'None.', {
      Alert: (it) => it.alert || 'all',
      Subject: (it) => it.subject || 'all',
      Until: (it) => time(it.until_ms),
      By: (it) => it.by,
      Comment: (it) => it.comment,
      Action: flock.may.node && end,
    }))),
  ];
}

function eventSubject({ about, namespace }) {
  const [kind, ...parts] = about.split('/');
  const name = parts.join('/');
  if (kind === 'node') return named('nodes', name);
  if (kind === 'app' || kind === 'volume' && parts.length === 2) return named(`${kind}s`, name);
  const app = `${namespace}/${name.split('.')[0]}`;
  return kind === 'pod' && flock.apps.has(app) ? link(`apps/${app}`, `${namespace}/${name}`.replace(/^default\//, '')) : about;
}

/** The latest events; `selection` returns which. */
export function eventList(selection, limit = 200) {
  const load = () => {
    const { seconds, ...rest } = selection();
    return view('events', { ...rest, since_s: since(seconds) });
  };
  return source(load, 5000)(({ events, count, notes }) => [
    table(events.filter((it) => matches(it.about, it.reason, it.node, it.message)).slice(0, limit), 'None.', {
      Time: (it) => time(it.at_ms),
      About: eventSubject,
      Reason: (it) => toned(it.type === 'Warning' ? 'warn' : 'muted', it.reason),
      Event: (it) => it.message,
      Node: (it) => named('nodes', it.node),
    }, limit),
    count > limit && note(`The latest ${limit} of ${count}.`),
    notes.map((text) => note(text)),
  ]);
}

/** Projects as `shop/`, and apps. */
function subjects(first) {
  const names = [...flock.apps.values()].flatMap((app) => [`${app.namespace}/`, app.name]);
  return [['', first], ...[...new Set(names)].sort(byName).map((name) => [name, name])];
}

export function events() {
  const selection = () => {
    const { of, node, reason, type, range } = address().query;
    return { name: of, node, reason, warnings: type && true, seconds: SECONDS[range] };
  };
  return [
    title('Events', filter('the listed events')),
    section('events', false,
      live(() => h('div', { class: 'controls' },
        control('Time', 'range', RANGES),
        control('Project or app', 'of', subjects('All')),
        control('Node', 'node', [['', 'All'], ...flock.nodes.map(({ name }) => [name, name])]),
        control('Type', 'type', [['', 'All'], ['warning', 'Warnings']]),
        control('Reason', 'reason', null, 'ContainerExited'))),
      eventList(selection)),
  ];
}

/** The logs of the app or project that `subject` returns. */
export function logSearch(subject, ...more) {
  const load = async () => {
    const [name, { grep, range }] = [subject(), address().query];
    if (!name) return {};
    const words = ['logs', name, ...(range ? ['--since', range] : []), ...(grep ? ['--grep', grep] : [])];
    return { words, lines: await view('logs', { name, grep, since_s: since(SECONDS[range]) }) };
  };
  const plain = (line) => line.replace(/\x1b\[[0-9;]*m|\r/g, '');
  return section('logs', false,
    h('div', { class: 'controls' }, more, control('Search', 'grep', null, '(?i)error|timeout'), control('Time', 'range', RANGES)),
    source(load, 3000)(({ words, lines }) => (words ? [
      lines.length
        ? h('div', { class: 'log', tabindex: 0, role: 'region', 'aria-label': 'Log lines' }, h('pre', {}, lines.map(plain).join('\n')))
        : note('No line matches.'),
      note('The latest 500 lines of ', code(commandLine(words))),
    ] : note('Choose a project or an app.'))));
}

export function logs() {
  return [title('Logs'), logSearch(() => address().query.of, live(() => control('Project or app', 'of', subjects('Choose…'))))];
}
