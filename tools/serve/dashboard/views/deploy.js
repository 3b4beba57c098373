// @ts-check
// Deploys a project: its text, the plan with its hazards, and the release.

import { action, actions } from '../actions.js';
import { get, request, search, sleep } from '../api.js';
import { badge, code, count, h, link, note, show, table } from '../dom.js';
import { flock } from '../flock.js';
import { onLeave, section, title } from '../page.js';
import { edit, empty, load, upload } from './files.js';

/**
 * @typedef {{ key: string, before: string | null, after: string | null }} Change
 * @typedef {{ name: string, is_new: boolean, changes: Change[], mounts: string[],
 *   pods_stay: number, pods_start: number, pods_end: number }} AppPlan
 * @typedef {{ name: string, message: string }} Hazard
 * @typedef {{ revision: number, apps: AppPlan[], hazards: Hazard[], problems: string[], notes: string[] }} Plan
 * @typedef {{ name: string, state: string, reason: string, ready: number, desired: number }} AppStatus
 * @typedef {{ revision: number, state: string, reason: string, next_step: string, apps: AppStatus[], notes: string[] }} Status
 * @typedef {{ project: string, body: string, type: string, message: string, remove_orphans: string }} Draft
 */

/** The files that were deployed or planned since the page was loaded. They may hold secrets. */
const drafts = new Map();
/** @type {Record<string, [string, string]>} */
const STATES = {
  progressing: ['warn', 'in progress'], succeeded: ['good', 'succeeded'], failed: ['bad', 'failed'],
  undone: ['bad', 'rolled back'], paused: ['bad', 'paused'], superseded: ['muted', 'superseded'],
};

/** @param {string} state */
export const stateBadge = (state) => badge(...(STATES[state] ?? ['muted', state]));
/** @param {string[]} notes */
const notesOf = (notes) => notes.length > 0 && h('pre', {}, notes.join('\n'));
/** @param {any} error */
const failure = (error) => [h('pre', { class: 'bad', role: 'alert' }, error.message), notesOf(error.notes ?? [])];

/**
 * The keys of a config file's versions have hashes as names, and become one row.
 * @param {Change[]} changes
 */
function readable(changes) {
  const config = (/** @type {Change} */ it) => /\.configs\.(.+)\.v-[0-9a-f]{12}/.exec(it.key)?.[1];
  const rows = [...Map.groupBy(changes, config)].flatMap(([name, all]) => (name === undefined ? all : {
    key: `config ${name}`,
    before: all.some((it) => it.before != null) ? 'former text' : null,
    after: all.some((it) => it.after != null) ? 'new text' : null,
  }));
  return rows.toSorted((a, b) => Number(b.key.endsWith('.image')) - Number(a.key.endsWith('.image')));
}

/**
 * The next step after a failure, with a button for the rollback that it names.
 * @param {Status} status
 */
export function advice({ next_step }) {
  const words = /`quelea (rollback [^`]+)`/.exec(next_step)?.[1].split(' ');
  return [next_step && h('p', {}, `Next: ${next_step}`), words && actions(action('deploy', 'Go back', words))];
}

/** @param {AppPlan} app */
function diff(app) {
  const pods = `${count(app.pods_start, 'pod')} to start, ${app.pods_end} to end, ${app.pods_stay} to stay`;
  return [
    h('h3', {}, app.name, ' ', app.is_new && badge('good', 'new'), h('small', {}, ` ${pods}`)),
    table(readable(app.changes), 'Its spec stays the same.', {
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
    advice(status),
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
async function apply(result, { project, body, type, message, remove_orphans }, revision, force) {
  const release = section('release', false, note('Deploying…'));
  result.replaceChildren(release);
  const base = `/api/v1/projects/${project}`;
  const path = `${base}/deploy${search({ force, remove_orphans, message })}`;
  /** @type {Status} */
  let status = await (await request('POST', path, body, { 'content-type': type, 'if-match': `"${revision}"` })).json();
  const followed = status.revision === revision ? base : `${base}/revisions/${status.revision}`;
  const { notes } = status;
  while (release.isConnected) {
    show(release, progress(project, { ...status, notes }));
    if (status.state !== 'progressing') break;
    await sleep(700);
    status = await get(followed).catch((error) => ({ ...status, reason: error.message }));
  }
  return status.state;
}

/**
 * @param {HTMLElement} result
 * @param {Draft} draft
 * @param {() => void} onSuccess
 */
async function plan(result, draft, onSuccess) {
  const waiting = section('plan', false, note('Planning…'));
  result.replaceChildren(waiting);
  const path = `/api/v1/projects/${draft.project}/plan${search({ remove_orphans: draft.remove_orphans })}`;
  /** @type {Plan} */
  const found = await (await request('POST', path, draft.body, { 'content-type': draft.type })).json();
  // The text was edited meanwhile.
  if (!waiting.isConnected) return;
  const form = h('form', {},
    found.problems.length > 0 && h('pre', { class: 'bad', role: 'alert' }, found.problems.join('\n')),
    consents(found.hazards),
    h('button', { class: 'primary' }, 'Apply'));
  form.onsubmit = (/** @type {Event} */ event) => {
    event.preventDefault();
    const force = new FormData(form).getAll('force').join(',');
    apply(result, draft, found.revision, force).then((state) => state === 'succeeded' && onSuccess()).catch((error) => fail(result, error));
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

/** @param {string} [project] the one to edit */
export function deploy(project) {
  if (!flock.may.deploy) return [title('Deploy'), note('Your key or link cannot deploy.')];
  const name = h('input', { name: 'project', required: '', pattern: '[a-z0-9]([a-z0-9\\-]*[a-z0-9])?', value: project, autocapitalize: 'off' });
  const message = h('input', { name: 'message', maxlength: 200 });
  const orphans = h('input', { type: 'checkbox' });
  const [result, fields] = [h('div', {}), h('div', { class: 'editor' })];
  let read = edit(fields, drafts.get(project ?? '') ?? empty());
  const form = h('form', { class: 'editor' },
    h('label', {}, 'Project', name),
    fields,
    h('label', {}, 'Message for the history', message),
    h('label', { class: 'check' }, orphans, 'Delete the apps that have left these files'),
    h('button', { class: 'primary' }, 'Plan'));
  // A plan is of one text, so it must not be applied after an edit.
  form.oninput = () => result.querySelector('#plan')?.remove();
  form.onsubmit = (/** @type {Event} */ event) => {
    event.preventDefault();
    const draft = { project: name.value, ...upload(read()), message: message.value, remove_orphans: orphans.checked ? 'true' : '' };
    plan(result, draft, () => (isEdited = false)).catch((error) => fail(result, error));
  };
  const hasText = () => Object.values(read().files).some(Boolean);
  let isEdited = false;
  fields.oninput = () => (isEdited = true);
  // Unedited files are read again, because a rollback changes them.
  onLeave(() => (isEdited && hasText() ? drafts.set(name.value, read()) : drafts.delete(name.value)));
  if (project && !hasText()) {
    load(project).then((files) => hasText() || (read = edit(fields, files)), (error) => fail(result, error));
  }
  return [title('Deploy'), section('editor', false, form), result];
}
