// The first view: what needs attention, then apps, nodes and the latest events.

import { view } from '../api.js';
import { badge, h, link, named, table, toned } from '../dom.js';
import { allApps, appState, flock, isHealthy, nodeState, serving } from '../flock.js';
import { columns, filter, live, matches, section, source, title } from '../page.js';
import { alertSubject, eventList } from './activity.js';
import { appTable } from './apps.js';
import { nodeGrid } from './nodes.js';

/** The live state of apps and nodes already shows these. */
const KNOWN = ['AppDegraded', 'UpdateFailed', 'NodeDown', 'NodeUnhealthy'];

function problems(alerts) {
  const all = [];
  const add = ([tone, state], subject, name, text) => matches(name, state, text) && all.push({ tone, state, subject, text });
  for (const node of flock.nodes.filter((node) => node.state !== 'alive' || node.wish || node.conditions.length)) {
    const isFailing = alerts.some(({ alert, subject }) => alert === 'NodeUnhealthy' && subject === node.name);
    const subject = () => named('nodes', node.name);
    if (node.state !== 'alive') add(nodeState(node), subject, node.name, 'The node does not answer.');
    else if (isFailing) add(['bad', 'unhealthy'], subject, node.name, node.conditions.join('; '));
    else if (node.wish) add(nodeState(node), subject, node.name, 'The node takes no new pods.');
  }
  for (const app of allApps().filter((app) => !isHealthy(app))) {
    const reason = app.fault || app.pods.find((pod) => !pod.ready && pod.reason)?.reason;
    add(appState(app), () => named('apps', app.name), app.name, reason ?? `${serving(app)} of ${app.desired} replicas are ready.`);
  }
  for (const alert of alerts.filter(({ alert, state }) => !KNOWN.includes(alert) && state !== 'silenced')) {
    add(['bad', alert.alert], () => alertSubject(alert), alert.subject, `${alert.summary} ${alert.detail}`);
  }
  return all.sort((a, b) => (a.tone !== 'bad') - (b.tone !== 'bad'));
}

function attention(alerts, empty) {
  return table(problems(alerts), empty, {
    Subject: (problem) => problem.subject(),
    State: (problem) => badge(problem.tone, problem.state),
    Problem: (problem) => problem.text,
  }, 10);
}

export function overview() {
  const alerts = source(() => view('alerts'), 10_000);
  const heading = (text, path) => h('div', { class: 'top' }, h('h2', {}, text), link(path, `All ${path}`));
  return [
    title('Overview', filter('apps and nodes')),
    section('attention', 'Needs attention', alerts(
      (data) => attention(data.alerts, toned('good', 'Nothing.')),
      (error) => [attention([], 'No app and no node.'), error && toned('warn', `Cannot read the alerts: ${error.message}`)])),
    columns(
      section('apps', false, heading('Apps', 'apps'), live(() => appTable(allApps(), 12))),
      section('nodes', false, heading('Nodes', 'nodes'), nodeGrid())),
    section('events', false, heading('Events of the last hour', 'events'), eventList(() => ({ seconds: 3600 }), 8)),
  ];
}
