// Projects and apps: state, pods, specs, history, logs and a terminal.

import { action, actions, commandLine, field } from '../actions.js';
import { get, search, view } from '../api.js';
import { usage } from '../charts.js';
import { ago, badge, byName, code, count, facts, h, joined, link, named, note, show, table, time, toned } from '../dom.js';
import { allApps, appState, flock, isHealthy, serving } from '../flock.js';
import { address, columns, filter, live, matches, onLeave, section, source, tabs, title } from '../page.js';
import { eventList, logSearch } from './activity.js';
import { advice, stateBadge } from './deploy.js';

const restarts = (app) => app.pods.reduce((sum, pod) => sum + pod.restarts, 0);
const serves = (pod) => pod.ready && pod.node_alive;

export function appTable(apps, limit) {
  const empty = apps.length ? 'No app matches.' : ['None yet: ', code('quelea run IMAGE')];
  return table(apps.filter((app) => matches(app.name, appState(app)[1])), empty, {
    App: (app) => named('apps', app.name),
    State: (app) => badge(...appState(app)),
    Ready: (app) => `${serving(app)}/${app.desired}`,
    Restarts: restarts,
  }, limit);
}

/** `place` has the column that tells the pods apart: their node, or their app. */
export function podTable(pods, place) {
  const state = (pod) => (pod.node_alive ? [badge(pod.over ? 'muted' : 'warn', pod.state), ` ${pod.reason}`] : badge('bad', 'lost'));
  return table(pods.toSorted((a, b) => serves(a) - serves(b) || byName(a.name, b.name)), 'None.', {
    Pod: (pod) => pod.name,
    ...place,
    State: (pod) => (serves(pod) ? badge('good', 'ready') : state(pod)),
    Version: (pod) => pod.generation,
    Restarts: (pod) => pod.restarts,
    Address: (pod) => pod.ip,
  });
}

function outcome(ended) {
  const [tone, text] = {
    served: ['good', 'served'], undone: ['bad', 'rolled back'], paused: ['bad', 'paused'], failed: ['bad', 'failed'],
    unserved: ['warn', 'never ready'],
  }[ended] ?? ['muted', ended];
  return text && badge(tone, text);
}

function list() {
  const projects = () => [...Map.groupBy(allApps(), (app) => app.namespace)].filter(([name]) => matches(name));
  return [
    title('Apps', filter('projects and apps')),
    section('projects', 'Projects', live(() => table(projects(), 'None.', {
      Project: ([name]) => link(`apps/${name}`, name),
      State: ([, apps]) => {
        const unhealthy = apps.filter((app) => !isHealthy(app));
        return unhealthy.length ? badge(appState(apps[0])[0], `${unhealthy.length} unhealthy`) : badge('good', 'healthy');
      },
      Apps: ([, apps]) => apps.length,
    }, 25))),
    section('apps', 'Apps', live(() => appTable(allApps()))),
  ];
}

function revisions(name) {
  const changes = (revision) => Object.entries(revision.apps).map(([app, version]) =>
    h('div', {}, link(`apps/${app}/history`, app.split('/')[1]), `: ${version.change} `, toned('bad', version.fault)));
  return section('history', false, source(() => view('revisions', { name }), 5000)((all) =>
    table(all.toReversed(), 'None.', {
      Revision: (it) => it.revision,
      Time: (it) => time(it.at_ms),
      By: (it) => it.operator,
      Result: (it) => (it.state === 'succeeded' ? outcome(it.ended) : stateBadge(it.state)),
      Change: (it) => [it.message && h('div', {}, h('strong', {}, it.message)),
        it.restores == null ? changes(it) : `rollback to revision ${it.restores}`],
      Action: flock.may.deploy &&
        ((it) => it !== all.at(-1) && action('deploy', 'Return to this', ['rollback', name, '--revision', it.revision])),
    })));
}

function project(namespace, tab) {
  const name = `${namespace}/`;
  const own = () => allApps().filter((app) => app.namespace === namespace);
  const button = (label, ...command) => action('deploy', label, [...command, name]);
  const configs = (names) => [...new Set(names.map((config) => config.replace(/\.v-[0-9a-f]{12}$/, '')))];
  return [
    title(`Project ${namespace}`, flock.may.deploy && h('a', { href: `#/deploy/${namespace}`, class: 'button' }, 'Edit'),
      actions(button('Restart', 'restart'), button('Stop', 'stop'), button('Start', 'start'), button('Roll back', 'rollback'))),
    h('div', { id: 'verdict' }, source(() => get(`/api/v1/projects/${namespace}`), 3000)((it) => it.state !== 'succeeded' && [
      h('p', {}, `Revision ${it.revision} `, stateBadge(it.state), ` ${it.reason}`), advice(it)])),
    tabs(`apps/${namespace}/_`, tab, {
      Apps: () => [
        section('apps', false, live(() => appTable(own()))),
        section('contents', 'Data', source(() => view('project', { name }), 30_000)((it) => facts({
          Volumes: it.volumes.length ? joined(it.volumes.map((volume) => named('volumes', volume))) : 'none',
          Configs: configs(it.configs).join(', ') || 'none',
          Secrets: it.secrets.join(', ') || 'none',
        }))),
      ],
      History: () => revisions(name),
      Logs: flock.may.logs && (() => logSearch(() => name)),
      Events: () => section('events', false, eventList(() => ({ name }))),
    }),
  ];
}

function controls(name) {
  const app = flock.apps.get(name);
  if (!app) return false;
  const button = (label, ...command) => action('deploy', label, [...command, name]);
  if (app.stopped) return actions(button('Start', 'start'));
  const replicas = field('Replicas', { type: 'number', min: 0, value: app.desired });
  return actions(
    app.kind === 'service' && action('deploy', 'Scale', ['scale', name], replicas),
    app.kind === 'cron' ? button('Run now', 'app', 'run-now') : button('Restart', 'restart'),
    button('Roll back', 'rollback'), button('Stop', 'stop'),
    app.phase === 'rolling' && button('Pause', 'app', 'pause'), app.phase === 'paused' && button('Resume', 'app', 'resume'));
}

function about(name) {
  const app = flock.apps.get(name);
  if (!app) return note('There is no such app.');
  return [
    h('p', {}, badge(...appState(app)), ` ${serving(app)} of ${app.desired} ready · ${app.kind} of project `,
      link(`apps/${app.namespace}`, app.namespace), ` · generation ${app.generation} by ${app.operator}`,
      app.next_run && ` · next run ${app.next_run}`),
    app.fault && h('p', { class: 'bad' }, app.fault),
  ];
}

function details({ app, git }) {
  const address = (text) => (/^https?:\/\/[^*]/.test(text) ? h('a', { href: text, rel: 'noreferrer' }, text) : text);
  const volume = (name) => (name.includes('/') ? named('volumes', name) : `${name} (one for each replica)`);
  const list = (items, draw) => (items.length ? joined(items.map(draw)) : 'none');
  return facts({
    Images: list(Object.entries(app.images), ([image, digest]) => [image, ' ', code(digest.slice(7, 19))]),
    Published: list(app.addresses, address),
    Volumes: list(app.volumes, volume),
    Git: git && [badge(git.state === 'synced' ? 'good' : 'warn', git.state), ' ', git.commit && code(git.commit), ` from ${git.source}`],
  });
}

function state(name) {
  const why = source(() => view('why', { name }), 3000);
  const pods = () => podTable(flock.apps.get(name)?.pods ?? [], { Node: (pod) => named('nodes', pod.node) });
  return [
    section('details', false, source(() => view('about', { name }), 10_000)(details)),
    columns(section('pods', 'Pods', live(pods)), section('why', 'Why', why(({ text }) => h('pre', {}, text.trimEnd())))),
    usage({ name }),
  ];
}

function diff(name, from, generation) {
  const changed = ({ changes, images: [before, after] }) => [
    ...changes,
    ...Object.keys(after).filter((image) => before[image] && before[image] !== after[image])
      .map((image) => ({ key: `image ${image}`, before: before[image], after: after[image] })),
  ];
  return section('diff', `Changes from generation ${from} to ${generation}`,
    source(() => view('diff', { name, from, generation }))((data) => table(changed(data), 'The specs and images are the same.', {
      Key: (it) => code(it.key),
      Before: (it) => it.before != null && h('del', {}, it.before),
      After: (it) => it.after != null && h('ins', {}, it.after),
    })));
}

function history(name) {
  const { from, to } = address().query;
  const compare = (text, from, to) => link(`apps/${name}/history${search({ from, to })}`, text);
  const versions = (all) => {
    const known = all.filter((it) => it.generation);
    const newest = known.at(-1)?.generation;
    const links = (it) => {
      const before = known.findLast((other) => other.generation < it.generation);
      return it.generation > 0 && joined([
        link(`apps/${name}/spec${search({ generation: it.generation })}`, 'spec'),
        before && compare('diff', before.generation, it.generation),
        it.generation < newest - 1 && compare('diff to newest', it.generation, newest),
      ].filter(Boolean));
    };
    const rollback = (it) => action('deploy', 'Return to this', ['rollback', name, '--generation', it.generation]);
    return table(all.toReversed(), 'None.', {
      Generation: (it) => it.generation || '-',
      Time: (it) => [time(it.at_ms), h('small', {}, ` ${ago(it.at_ms)}`)],
      By: (it) => it.operator,
      Result: (it) => outcome(it.ended),
      Change: (it) => [it.change, it.fault && h('div', { class: 'bad' }, it.fault)],
      Show: flock.may.specs && links,
      Action: flock.may.deploy && ((it) => it.generation > 0 && it.generation !== newest && rollback(it)),
    });
  };
  return [
    from && to && diff(name, from, to),
    section('history', false, source(() => view('history', { name }), 3000)(versions)),
  ];
}

function spec(name) {
  const { generation } = address().query;
  return section('spec', false, source(() => view('spec', { name, generation }), 10_000)((it) => [
    note(`Generation ${it.generation}, signed by ${it.operator}, with ${count(Object.keys(it.images).length, 'image')}.`),
    h('pre', {}, it.document),
    facts(it.images),
  ]));
}

function terminal(name) {
  const running = () => (flock.apps.get(name)?.pods ?? []).filter((pod) => pod.node_alive && pod.state === 'running');
  const choice = () => h('label', {}, 'Pod', h('select', { name: 'pod', required: '' },
    [...new Set(running().map((pod) => pod.name))].sort(byName).map((pod) => h('option', {}, pod))));
  const form = h('form', { class: 'controls' }, live(choice),
    h('label', {}, 'Container', h('input', { name: 'container', placeholder: 'the first' })),
    h('label', {}, 'Command', h('input', { name: 'command', value: '/bin/sh', required: '' })),
    h('button', { class: 'primary' }, 'Open'));
  const [status, screen] = [h('pre', { role: 'status' }), h('div', { id: 'screen', hidden: '' })];
  let close;
  onLeave(() => close?.());
  form.onsubmit = async (event) => {
    event.preventDefault();
    const { pod, container, command } = Object.fromEntries(new FormData(form));
    const words = command.match(/'[^']*'|"[^"]*"|\S+/g) ?? [];
    const argv = words.map((word) => word.replace(/^(['"])(.*)\1$/, '$2'));
    const request = { pod: `${name.split('/')[0]}/${pod}`, container, argv };
    const line = commandLine(['exec', '-it', request.pod, ...(container ? ['-c', container] : []), '--', ...argv]);
    const { open } = await import('../terminal.js');
    if (!screen.isConnected) return;
    close?.();
    show(status, line);
    screen.hidden = false;
    close = open(screen, request, (end) => show(status, `${line}\n${end}`));
  };
  return section('terminal', false, form, status, screen, note('Shift+Tab leaves the terminal. Leaving this view ends the command.'));
}

/** The paths are `NAMESPACE`, `NAMESPACE/_/TAB`, and `NAMESPACE/APP` with an optional tab. */
export function apps(namespace, app, tab) {
  if (!namespace) return list();
  if (!app || app === '_') return project(namespace, tab);
  const name = `${namespace}/${app}`;
  return [
    title(name, live(() => controls(name))),
    h('div', { id: 'about' }, live(() => about(name))),
    tabs(`apps/${name}`, tab, {
      State: () => state(name),
      History: () => history(name),
      Spec: flock.may.specs && (() => spec(name)),
      Logs: flock.may.logs && (() => logSearch(() => name)),
      Events: () => section('events', false, eventList(() => ({ name }))),
      Terminal: flock.may.exec && (() => terminal(name)),
    }),
  ];
}
