// @ts-check
// Deploys a project: its text, the plan with its hazards, and the release.

import { get, request, search, sleep } from '../api.js';
import { badge, code, count, h, link, note, show, table } from '../dom.js';
import { flock } from '../flock.js';
import { onLeave, section, title } from '../page.js';

/**
 * @typedef {{ key: string, before: string | null, after: string | null }} Change
 * @typedef {{ name: string, is_new: boolean, changes: Change[], mounts: string[],
 *   pods_stay: number, pods_start: number, pods_end: number }} AppPlan
 * @typedef {{ name: string, message: string }} Hazard
 * @typedef {{ revision: number, apps: AppPlan[], hazards: Hazard[], problems: string[], notes: string[] }} Plan
 * @typedef {{ name: string, state: string, reason: string, ready: number, desired: number }} AppStatus
 * @typedef {{ revision: number, state: string, reason: string, apps: AppStatus[], notes: string[] }} Status
 * @typedef {{ project: string, text: string, remove_orphans: string }} Draft
 */

/** The texts that were deployed or planned since the page was loaded. They may hold secrets. */
const drafts = new Map();
/** @type {Record<string, [string, string]>} */
const STATES = {
  progressing: ['warn', 'in progress'], succeeded: ['good', 'succeeded'], failed: ['bad', 'failed'],
  undone: ['bad', 'rolled back'], paused: ['bad', 'paused'], superseded: ['muted', 'superseded'],
};

/** @param {string} state */
const stateBadge = (state) => badge(...(STATES[state] ?? ['muted', state]));
/** @param {string[]} notes */
const notesOf = (notes) => notes.length > 0 && h('pre', {}, notes.join('\n'));
/** @param {any} error */
const failure = (error) => [h('pre', { class: 'bad', role: 'alert' }, error.message), notesOf(error.notes ?? [])];

/** @param {AppPlan} app */
function diff(app) {
  const pods = `${count(app.pods_start, 'pod')} to start, ${app.pods_end} to end, ${app.pods_stay} to stay`;
  return [
    h('h3', {}, app.name, ' ', app.is_new && badge('good', 'new'), h('small', {}, ` ${pods}`)),
    table(app.changes, 'Its spec stays the same.', {
      Key: (/** @type {Change} */ it) => code(it.key),
      Before: !app.is_new && ((/** @type {Change} */ it) => it.before != null && h('del', {}, it.before)),
      After: (/** @type {Change} */ it) => it.after != null && h('ins', {}, it.after),
    }),
    notesOf(app.mounts),
  ];
}

/**
 * Each kind of hazard has a box that must be ticked.
 * @param {Hazard[]} hazards
 */
function consents(hazards) {
  return [...Map.groupBy(hazards, (hazard) => hazard.name)].map(([name, all]) => h('div', { class: 'hazard' },
    h('pre', {}, all.map((hazard) => hazard.message).join('\n')),
    h('label', { class: 'check' }, h('input', { type: 'checkbox', name: 'force', value: name, required: '' }),
      `I accept the hazard “${name}”`)));
}

/**
 * @param {string} project
 * @param {Status} status
 */
function progress(project, status) {
  return [
    h('h2', {}, `Revision ${status.revision} `, stateBadge(status.state)),
    h('p', { role: 'status' }, status.reason),
    table(status.apps, 'None.', {
      App: (/** @type {AppStatus} */ it) => link(`apps/${project}/${it.name}`, it.name),
      State: (/** @type {AppStatus} */ it) => stateBadge(it.state),
      Ready: (/** @type {AppStatus} */ it) => `${it.ready}/${it.desired}`,
      Note: (/** @type {AppStatus} */ it) => it.reason,
    }),
    notesOf(status.notes),
    status.state === 'progressing' && note('The flock goes on if you leave this page.'),
    h('p', {}, link(`apps/${project}/_/history`, 'History and rollback')),
  ];
}

/**
 * Submits what was planned, and follows it until it has ended or the result is no longer shown.
 * @param {HTMLElement} result
 * @param {Draft} draft
 * @param {number} revision the one that the plan is based on
 * @param {string} force
 */
async function apply(result, { project, text, remove_orphans }, revision, force) {
  const release = section('release', false, note('Deploying…'));
  result.replaceChildren(release);
  const base = `/api/v1/projects/${project}`;
  const path = `${base}/deploy${search({ force, remove_orphans })}`;
  /** @type {Status} */
  let status = await (await request('POST', path, text, { 'if-match': `"${revision}"` })).json();
  const followed = status.revision === revision ? base : `${base}/revisions/${status.revision}`;
  const { notes } = status;
  while (release.isConnected) {
    show(release, progress(project, { ...status, notes }));
    if (status.state !== 'progressing') return;
    await sleep(700);
    status = await get(followed).catch((error) => ({ ...status, reason: error.message }));
  }
}

/**
 * @param {HTMLElement} result
 * @param {Draft} draft
 */
async function plan(result, draft) {
  const waiting = section('plan', false, note('Planning…'));
  result.replaceChildren(waiting);
  const path = `/api/v1/projects/${draft.project}/plan${search({ remove_orphans: draft.remove_orphans })}`;
  /** @type {Plan} */
  const found = await (await request('POST', path, draft.text)).json();
  // The text was edited meanwhile.
  if (!waiting.isConnected) return;
  const form = h('form', {},
    found.problems.length > 0 && h('pre', { class: 'bad', role: 'alert' }, found.problems.join('\n')),
    consents(found.hazards),
    h('button', { class: 'primary' }, 'Apply'));
  form.onsubmit = (/** @type {Event} */ event) => {
    event.preventDefault();
    const force = new FormData(form).getAll('force').join(',');
    apply(result, draft, found.revision, force).catch((error) => fail(result, error));
  };
  result.replaceChildren(section('plan', 'Plan', found.apps.map(diff), notesOf(found.notes), form));
  result.scrollIntoView({ block: 'nearest' });
}

/**
 * @param {HTMLElement} result
 * @param {any} error
 */
function fail(result, error) {
  result.replaceChildren(section('refusal', error.code === 'release_failed' ? 'Failed' : 'Not deployed', failure(error)));
}

/**
 * The specs that a project runs, as one text.
 * @param {string} project
 */
async function specs(project) {
  /** @type {{ name: string }[]} */
  const apps = await get(`/api/v1/apps${search({ project })}`);
  const texts = [];
  for (const { name } of apps) texts.push((await get(`/api/v1/projects/${project}/apps/${name}`)).spec.trim());
  return texts.join('\n---\n');
}

/** @param {string} [project] the one to edit */
export function deploy(project) {
  if (!flock.may.deploy) return [title('Deploy'), note('Your key or link cannot deploy.')];
  const name = h('input', { name: 'project', required: '', pattern: '[a-z0-9]([a-z0-9\\-]*[a-z0-9])?', value: project, autocapitalize: 'off' });
  const text = h('textarea', { name: 'text', required: '', rows: 16, spellcheck: 'false', autocapitalize: 'off', wrap: 'off' });
  const orphans = h('input', { type: 'checkbox' });
  const [result, origin] = [h('div', {}), h('div', {})];
  const form = h('form', { class: 'editor' },
    h('label', {}, 'Project', name),
    h('label', {}, 'A Compose file, Kubernetes objects or specs', text),
    origin,
    h('label', { class: 'check' }, orphans, 'Delete the apps that have left this text'),
    h('button', { class: 'primary' }, 'Plan'));
  // A plan is of one text, so it must not be applied after an edit.
  form.oninput = () => result.querySelector('#plan')?.remove();
  form.onsubmit = (/** @type {Event} */ event) => {
    event.preventDefault();
    drafts.set(name.value, text.value);
    const draft = { project: name.value, text: text.value, remove_orphans: orphans.checked ? 'true' : '' };
    plan(result, draft).catch((error) => fail(result, error));
  };
  onLeave(() => text.value && drafts.set(name.value, text.value));
  text.value = drafts.get(project ?? '') ?? '';
  if (project && !text.value) {
    specs(project).then((all) => {
      text.value ||= all;
      show(origin, all && note('These are the specs that run. If they come from a file elsewhere, change it too.'));
    }, (error) => fail(result, error));
  }
  return [title('Deploy'), section('editor', false, form), result];
}
