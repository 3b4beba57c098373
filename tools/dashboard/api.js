// @ts-check
// Calls to `quelea dashboard`.

// A link is `#TOKEN`, or `#TOKEN/VIEW`. The token then leaves the address, so that it can be shared.
const linked = /^#((?:operate|view)-\w+)(.*)/.exec(location.hash);
if (linked) {
  sessionStorage.token = localStorage.token = linked[1];
  history.replaceState(null, '', `#${linked[2] || '/'}`);
}
/** @type {string} */
export const token = (sessionStorage.token ??= localStorage.token ?? '');

/** @type {(path: string, body?: object) => Promise<Response>} */
export async function call(path, body) {
  const headers = { authorization: `Bearer ${token}`, 'content-type': 'application/json' };
  const post = body && { method: 'POST', body: JSON.stringify(body) };
  const response = await fetch(path, { headers, ...post });
  if (!response.ok) throw new Error(await response.text());
  return response;
}

/** @param {string} path */
export const get = async (path) => (await call(path)).json();

/**
 * A query string without the parameters that have no value.
 * @param {Record<string, string>} parameters
 */
export function search(parameters) {
  const text = String(new URLSearchParams(Object.entries(parameters).filter(([, value]) => value)));
  return text && `?${text}`;
}

/** @type {(name: string, parameters?: Record<string, string>) => Promise<any>} */
export const view = (name, parameters = {}) => get(`/view/${name}${search(parameters)}`);
/** @param {number} ms */
export const sleep = (ms) => new Promise((done) => setTimeout(done, ms));
