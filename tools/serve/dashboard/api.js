// @ts-check
// Calls to `quelea dashboard` or `quelea serve`.

/** @param {string} text */
export function remember(text) {
  sessionStorage.token = localStorage.token = text;
}

export function forget() {
  for (const storage of [sessionStorage, localStorage]) storage.removeItem('token');
}

// A link is `#TOKEN`, or `#TOKEN/VIEW`. The token then leaves the address, so that it can be shared.
const linked = /^#((?:operate|view)-\w+)(.*)/.exec(location.hash);
if (linked) {
  remember(linked[1]);
  history.replaceState(null, '', `#${linked[2] || '/'}`);
}
// A sign-in through the provider ends with this cookie.
const session = /(?:^|; )__Host-quelea-session=([\w-]+)/.exec(document.cookie);
if (session) {
  remember(session[1]);
  document.cookie = '__Host-quelea-session=; Max-Age=0; Path=/; Secure';
}
/** @type {string} */
export const token = (sessionStorage.token ??= localStorage.token ?? '');

/**
 * A failure has the fields of the API's errors. One for the token also fires `signedout`.
 * @type {(method: string, path: string, body?: string, headers?: Record<string, string>) => Promise<Response>}
 */
export async function request(method, path, body, headers) {
  const response = await fetch(path, { method, body, headers: { authorization: `Bearer ${token}`, ...headers } });
  if (response.ok) return response;
  const isJson = response.headers.get('content-type') === 'application/json';
  const error = Object.assign(new Error(), isJson ? await response.json() : { message: await response.text() });
  if (response.status === 401) dispatchEvent(new CustomEvent('signedout', { detail: token && error.message }));
  throw error;
}

/** @type {(path: string, body?: object) => Promise<Response>} */
export const call = (path, body) =>
  body ? request('POST', path, JSON.stringify(body), { 'content-type': 'application/json' }) : request('GET', path);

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
