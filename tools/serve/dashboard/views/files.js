// @ts-check
// The editor of a project's files and variables.

import { get, search } from '../api.js';
import { h, note, show } from '../dom.js';

/**
 * @typedef {{ files: Record<string, string>, paths: string[], env: Record<string, string>, profiles: string[],
 *   missing: string[] }} ProjectFiles
 * @typedef {{ body: string, type: string }} Upload
 */

/** @param {string} [value] @param {object} [attributes] */
function textarea(value, attributes) {
  const text = h('textarea', { rows: 6, spellcheck: 'false', autocapitalize: 'off', wrap: 'off', ...attributes });
  text.value = value ?? '';
  return text;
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

/**
 * What was deployed last. The main text has the name '' if its file is not known.
 * @param {string} project
 * @returns {Promise<ProjectFiles>}
 */
export async function load(project) {
  /** @type {ProjectFiles | undefined} */
  const stored = await get(`/api/v1/projects/${project}/files`).catch((error) => {
    if (error.code !== 'not_found') throw error;
  });
  if (stored?.paths.some((path) => path in stored.files)) return stored;
  return { ...empty(), files: { '': await specs(project) } };
}

/** @returns {ProjectFiles} */
export const empty = () => ({ files: { '': '' }, paths: [''], env: {}, profiles: [], missing: [] });

/**
 * Fills `parent` with the fields for these files, and returns a function that reads them.
 * @param {HTMLElement} parent
 * @param {ProjectFiles} project
 * @returns {() => ProjectFiles}
 */
export function edit(parent, project) {
  const main = project.paths.find((path) => path in project.files) ?? '';
  const text = textarea(project.files[main], { name: 'text', required: '', rows: 16 });
  const lines = Object.entries(project.env).map(([name, value]) => `${name}=${value}`);
  const lacking = project.missing.filter((name) => name.startsWith('$') && !(name.slice(1) in project.env));
  const variables = textarea(lines.join('\n'), { name: 'env', rows: 3, placeholder: 'NAME=value' });
  /** @type {Map<HTMLElement, [HTMLInputElement, HTMLTextAreaElement]>} */
  const further = new Map();
  const list = h('div', { class: 'editor' });
  /** @type {(name: string, content: string) => void} */
  const add = (name, content) => {
    const [path, own] = [h('input', { required: '', value: name, autocapitalize: 'off' }), textarea(content)];
    const remove = h('button', { type: 'button' }, 'Remove file');
    const fields = h('fieldset', { class: 'editor' }, h('label', {}, 'Path', path), h('label', {}, 'Content', own), remove);
    remove.onclick = () => {
      further.delete(fields);
      fields.remove();
      parent.dispatchEvent(new Event('input', { bubbles: true }));
    };
    further.set(fields, [path, own]);
    list.append(fields);
  };
  for (const [name, content] of Object.entries(project.files)) if (name !== main) add(name, content);
  const more = h('button', { type: 'button' }, 'Add a file');
  more.onclick = () => add('', '');
  const missing = [...lacking, ...project.missing.filter((name) => !name.startsWith('$') && !(name in project.files))];
  parent.replaceChildren();
  show(parent,
    h('label', {}, main || 'A Compose file, Kubernetes objects or specs', text),
    main === '' && text.value && note('These are the specs that run, because no files of the project are stored.'),
    list, more,
    h('label', {}, 'Variables', variables),
    missing.length > 0 && h('div', { class: 'hazard' },
      h('p', {}, `These may be secret or are data, so the flock has not stored them: ${missing.join(', ')}. Add them above.`),
      h('label', { class: 'check' }, h('input', { type: 'checkbox', required: '' }), 'I have added what the project needs')));
  return () => ({
    ...project,
    files: { ...Object.fromEntries([...further.values()].map(([path, own]) => [path.value, own.value])), [main]: text.value },
    env: Object.fromEntries([...variables.value.matchAll(/^\s*([^=\s#]+)=(.*)$/gm)].map(([, name, value]) => [name, value])),
  });
}

/**
 * The body of a request.
 * @param {ProjectFiles} project
 * @returns {Upload}
 */
export function upload({ files: { '': text, ...files }, paths, env, profiles }) {
  // The service recognises the format of a single text.
  if (text !== undefined && Object.keys({ ...files, ...env }).length === 0) return { body: text, type: 'text/plain' };
  const name = /^\s*"?apiVersion/m.test(text ?? '') ? 'manifests.yaml' : /^\[\[container/m.test(text ?? '') ? 'apps.toml' : 'compose.yaml';
  const all = text === undefined ? files : { ...files, [name]: text };
  const deployed = paths.map((path) => path || name).filter((path) => path in all);
  return { body: JSON.stringify({ files: all, paths: deployed, env, profiles }), type: 'application/json' };
}
