// Nodes: by rack, as a table, and each with its health, disk, pods and volumes.

import { action, actions } from '../actions.js';
import { view } from '../api.js';
import { usage } from '../charts.js';
import { ago, badge, byName, bytes, count, facts, h, meter, named, note, table, toned } from '../dom.js';
import { TONES, flock, nodeState } from '../flock.js';
import { columns, filter, live, matches, section, source, title } from '../page.js';
import { eventList } from './activity.js';
import { podTable } from './apps.js';
import { copyName, copyState, copySize } from './volumes.js';

/** Above this count, nodes are drawn as squares. */
const CARDS_MAX = 24;

const labels = (node) => Object.entries(node.labels).map((pair) => pair.join('='));
const selected = () => flock.nodes.filter((node) => matches(node.name, nodeState(node)[1], labels(node)));
const cores = (milli) => `${+(milli / 1000).toFixed(2)}`;

/** The grid is a single tab stop, and arrow keys move within it. */
export function nodeGrid() {
  let tabStop;
  const grid = live(() => {
    const nodes = selected();
    const racks = [...Map.groupBy(nodes, (node) => node.labels.rack ?? '')].sort(([a], [b]) => byName(a, b));
    const stop = nodes.find((node) => `#/nodes/${node.name}` === tabStop) ?? racks[0]?.[1][0];
    const dense = nodes.length > CARDS_MAX;
    const tile = (node) => {
      const [tone, state] = nodeState(node);
      const common = { class: tone, href: `#/nodes/${node.name}`, tabindex: node === stop ? 0 : -1 };
      const title = `${node.name}, ${state}`;
      return dense
        ? h('a', { ...common, title, 'aria-label': title }, { bad: '×', warn: '!' }[tone])
        : h('a', common, title, h('small', {}, count(node.pods, 'pod')), h('small', {}, `${bytes(node.memory_free_bytes)} free`));
    };
    return h('div', { class: `racks ${dense ? 'dense' : ''}` }, racks.map(([rack, members]) => {
      const name = rack ? `rack ${rack}` : 'no rack';
      return h('div', { role: 'group', 'aria-label': name }, h('small', {}, name), h('div', { class: 'tiles' }, members.map(tile)));
    }));
  });
  grid.onkeydown = (event) => {
    const tiles = [...grid.querySelectorAll('a')];
    const step = { ArrowRight: 1, ArrowDown: 1, ArrowLeft: -1, ArrowUp: -1 }[event.key];
    const next = tiles[tiles.indexOf(event.target) + step];
    if (!next) return;
    event.preventDefault();
    tiles.forEach((tile) => (tile.tabIndex = tile === next ? 0 : -1));
    tabStop = next.getAttribute('href');
    next.focus();
  };
  return grid;
}

const reservedCpu = (node) => meter('CPU reserved', node.cpu_milli - node.cpu_free_milli, node.cpu_milli, cores);
const reservedMemory = (node) => meter('Memory reserved', node.memory_bytes - node.memory_free_bytes, node.memory_bytes, bytes);

function list() {
  const rank = (node) => TONES.indexOf(nodeState(node)[0]);
  return [
    title('Nodes', filter('nodes')),
    section('nodes', false, live(() => table(selected().sort((a, b) => rank(a) - rank(b)), 'No node matches.', {
      Node: (node) => named('nodes', node.name),
      State: (node) => badge(...nodeState(node)),
      Rack: (node) => node.labels.rack,
      Pods: (node) => node.pods,
      'CPU reserved': reservedCpu,
      'Memory reserved': reservedMemory,
      Conditions: (node) => toned('warn', (node.condition_details ?? []).map((it) => it.reason).join(', ')),
    }))),
  ];
}

function about(node) {
  return [
    facts({
      State: badge(...nodeState(node)),
      Address: node.address,
      System: `quelead ${node.version}, Linux ${node.kernel}`,
      Booted: node.booted_ms > 0 && ago(node.booted_ms),
      Labels: labels(node).join(', '),
    }),
    node.conditions.length ? node.conditions.map((text) => h('p', { class: 'warn' }, text)) : note('It reports no problem.'),
  ];
}

function resources(node, machine) {
  const { disk_total_bytes: disk, disk_free_bytes: free, memory_bytes, memory_total_bytes, pressure } = machine;
  const stalls = ['cpu', 'memory', 'io'].filter((kind) => pressure[`${kind}_permyriad`] != null);
  return facts({
    'Disk used': disk > 0 && meter('Disk used', disk - free, disk, bytes),
    'Memory used': meter('Memory used', memory_bytes, memory_total_bytes, bytes),
    'Memory reserved': reservedMemory(node),
    'CPU reserved': reservedCpu(node),
    Pressure: stalls.map((kind) => `${kind} ${(pressure[`${kind}_permyriad`] / 100).toFixed(1)} %`).join(', '),
  });
}

export function nodes(name) {
  if (!name) return list();
  const ofNode = (draw) => (data) => {
    const node = flock.nodes.find((node) => node.name === name);
    return node ? draw(node, data) : note('There is no such node.');
  };
  const button = (label) => action('node', label, ['node', label.toLowerCase(), name]);
  const controls = (node) => actions(!node.wish && button('Cordon'), button('Drain'), !!node.wish && button('Uncordon'));
  const pods = () => [...flock.apps.values()].flatMap((app) => app.pods).filter((pod) => pod.node === name);
  const volumes = ({ copies }) => table(copies.filter((copy) => copy.node === name), 'None.', {
    Volume: (copy) => named('volumes', copyName(copy)), State: copyState, Size: copySize,
  });
  return [
    title(`Node ${name}`, live(ofNode(controls))),
    columns(
      section('about', 'Health', live(ofNode(about))),
      section('resources', 'Resources', source(() => view('machine', { node: name }), 5000)(ofNode(resources)))),
    columns(
      section('pods', 'Pods', live(() => podTable(pods(), { App: (pod) => named('apps', `${pod.namespace}/${pod.app}`) }))),
      section('volumes', 'Volumes', source(() => view('volumes'), 15_000)(volumes))),
    usage({ node: name }),
    section('events', 'Events', eventList(() => ({ node: name }), 25)),
  ];
}
