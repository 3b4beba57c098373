// Volumes with their copies, replication and backups.

import { action, actions, field } from '../actions.js';
import { view } from '../api.js';
import { ago, badge, bytes, code, facts, h, joined, named, note, qualified, table, time } from '../dom.js';
import { appState, flock } from '../flock.js';
import { columns, filter, matches, section, source, title } from '../page.js';

const FINE = ['live', 'current', 'healthy', 'ok', 'nfs', 'smb', 'rbd', 'iscsi', 'voting', 'running'];
const BAD = ['missing', 'unreachable', 'unavailable', 'failed', 'partial', 'damaged', 'overdue', 'diverged'];
const IDLE = ['off', 'skipped', 'copy', 'moved', 'deleted'];
const tone = (state) => Object.entries({ good: FINE, bad: BAD, muted: IDLE }).find(([, all]) => all.includes(state))?.[0] ?? 'warn';
const stateBadge = (state) => state && badge(tone(state), state);

export const copyName = (copy) => `${copy.namespace}/${copy.app}${copy.kind === 'named' ? '' : `.${copy.slot}`}`;
export const copyState = (copy) => stateBadge(copy.state);
export const copySize = (copy) => (copy.path ? bytes(copy.bytes) : '-');

/** Joins the copies, the settings and the backup of each volume. */
function gather({ copies, named: records, backups }) {
  return [...Map.groupBy(copies, copyName)].map(([name, copies]) => {
    const record = records.find((it) => `${it.namespace}/${it.name}` === name);
    const current = copies.find((copy) => !copy.kept && (record ? copy.node === record.node : copy.live)) ?? copies[0];
    const apps = record?.apps.map((app) => `${app.namespace}/${app.app}`) ?? [`${current.namespace}/${current.app}`];
    const backup = backups.items.find((item) => item.item === name);
    const state = record?.replication?.state ?? current.state;
    return { name, copies, record, current, apps, backup, state, isBad: [state, backup?.state].some((it) => BAD.includes(it)) };
  });
}

function backupState(item) {
  if (!item) return badge('muted', 'none');
  const cause = item.node && !item.node_alive ? `${item.node} is down` : item.error;
  return [stateBadge(item.state), ` last good ${ago(item.good_ms)}`, cause && h('div', { class: 'bad' }, cause)];
}

const silence = ({ silent }) => silent.length > 0 && note(`No answer from ${silent.slice(0, 8).join(', ')}: local volumes there are not listed.`);
const backUpNow = ({ backups }) => backups.enabled && action('node', 'Back up now', ['backup', 'now', '--detach']);
const appLinks = (volume) => joined(volume.apps.map((app) => named('apps', app)));

function list() {
  const all = source(() => view('volumes'), 5000);
  const shown = (data) => gather(data).filter((it) => matches(it.name, it.state, it.backup?.state)).sort((a, b) => b.isBad - a.isBad);
  const off = ['Scheduled backups are off: ', code('quelea backup enable')];
  return [
    title('Volumes', all((data) => actions(backUpNow(data)), () => false), filter('volumes')),
    section('volumes', false, all((data) => [
      table(shown(data), 'None.', {
        Volume: (it) => named('volumes', it.name),
        State: (it) => stateBadge(it.state),
        Copies: (it) => joined([...new Set(it.copies.map((copy) => copy.node))].filter(Boolean).map((node) => named('nodes', node))),
        Size: (it) => copySize(it.current),
        Apps: appLinks,
        Backup: (it) => backupState(it.backup),
      }),
      silence(data),
    ])),
    section('backups', 'Backups of the flock', all(({ backups }) => (backups.enabled
      ? facts({
        'Apps, secrets, settings': backupState(backups.items.find((item) => item.item === 'flock')),
        'Check, and removal of old backups': backupState(backups.items.find((item) => item.item === 'retention')),
      })
      : note(off)))),
  ];
}

function about(volume) {
  const { record, current } = volume;
  return facts({
    State: [stateBadge(volume.state), ` ${record?.replication?.reason ?? ''}`],
    Kind: record?.replication ? 'replicated' : record?.network ? `on ${record.network.address}` : record ? 'named' : 'local to a replica',
    Size: `${copySize(current)}${current.size_bytes ? ` of ${bytes(current.size_bytes)}` : ''}`,
    Backup: backupState(volume.backup),
  });
}

function users(volume) {
  return table(volume.apps.map((name) => flock.apps.get(qualified(name))).filter(Boolean), 'No app mounts it.', {
    App: (app) => named('apps', app.name),
    State: (app) => badge(...appState(app)),
    Action: flock.may.deploy && ((app) => action('deploy', app.stopped ? 'Start' : 'Stop', [app.stopped ? 'start' : 'stop', app.name])),
  });
}

function copies(volume) {
  return table(volume.copies, 'None.', {
    Node: (copy) => copy.node && named('nodes', copy.node),
    State: copyState,
    Size: copySize,
    Written: (copy) => copy.written_ms > 0 && ago(copy.written_ms),
    Note: (copy) => copy.note || copy.fault,
  });
}

function controls(volume, data) {
  const others = flock.nodes.filter((node) => node.state === 'alive' && node.name !== volume.current.node);
  const target = h('select', { 'aria-label': 'Destination node' }, others.slice(0, 200).map((node) => h('option', {}, node.name)));
  return actions(
    backUpNow(data),
    others.length > 0 && !volume.record?.network && action('deploy', 'Move', ['volume', 'move', volume.name, '--to'], target),
    volume.record && action('deploy', 'Resize', ['volume', 'resize', volume.name], field('New size', { placeholder: '20Gi', size: 6 })));
}

/** Listing them runs restic, so they are read again only when there is a new one. */
function snapshots(name) {
  let [known, list] = [];
  const load = async () => {
    const item = (await view('volumes')).backups.items.find((item) => item.item === name);
    if (!item) return [];
    if (!list || known !== item.snapshot) [known, list] = [item.snapshot, await view('snapshots', { name })];
    return list;
  };
  const restore = (it) => ['backup', 'restore', name, '--snapshot', it.id.slice(0, 8)];
  return section('snapshots', 'Backups',
    source(load, 10_000)((all) => table(all.toReversed(), 'None.', {
      Time: (it) => [time(Date.parse(it.time)), h('small', {}, ` ${ago(Date.parse(it.time))}`)],
      Size: (it) => bytes(it.bytes),
      From: (it) => (it.partial ? `${it.method}, partial` : it.method),
      Action: flock.may.deploy && ((it) => actions(
        action('deploy', 'Restore', ['backup', 'restore', name, '--from', it.id.slice(0, 8)]),
        action('deploy', 'Restore as', [...restore(it), '--as'], field('Name of the new volume', { placeholder: 'new name', size: 10 })))),
    })),
    flock.may.deploy && note('A restore stops the apps meanwhile, and keeps the current files as an outdated copy. For all sources: ',
      code(`quelea backup restore ${name} --list`)));
}

export function volumes(namespace, own) {
  if (!own) return list();
  const name = `${namespace}/${own}`;
  const all = source(() => view('volumes'), 3000);
  const part = (draw, missing) => all((data) => {
    const volume = gather(data).find((it) => it.name === name);
    return volume ? draw(volume, data) : missing?.(data);
  }, missing ? undefined : () => false);
  return [
    title(`Volume ${name}`, part(controls)),
    columns(
      section('about', 'State', part(about, (data) => [note('There is no such volume.'), silence(data)])),
      section('apps', 'Apps', part(users))),
    section('copies', 'Copies', part(copies)),
    flock.may.specs && snapshots(name),
  ];
}
