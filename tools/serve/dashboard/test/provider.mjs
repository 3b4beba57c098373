// @ts-check
// Debian's Glewlwyd as an OpenID Connect provider, with one client and some users.

import assert from 'node:assert/strict';
import { spawn } from 'node:child_process';
import { generateKeyPairSync } from 'node:crypto';
import { existsSync, writeFileSync } from 'node:fs';
import { setTimeout } from 'node:timers/promises';
import { run } from './browser.mjs';

const URL = 'http://127.0.0.1:4593';
export const ISSUER = `${URL}/api/oidc`;
export const PASSWORD = 'a test password';
export const SECRET = 'a-test-secret';

const { SCRATCH, QUELEA_UNPACKED } = process.env;
const root = existsSync('/usr/bin/glewlwyd') ? '' : QUELEA_UNPACKED;

async function launch() {
  // The pages link to other packages' files by relative paths.
  await run('sh', '-ec', `cp -r ${root}/usr/share/glewlwyd/webapp pages; cd pages
    for link in $(find . -type l); do
      target=$(readlink $link); rm $link; cp /usr/share/\${target#../../../} $link 2>/dev/null || true
    done
    cp ${root}/usr/share/glewlwyd/templates/config.json .
    sqlite3 ../provider.db <${root}/usr/share/dbconfig-common/data/glewlwyd/install/sqlite3 >/dev/null`);
  const types = { html: 'text/html', css: 'text/css', js: 'application/javascript', json: 'application/json' };
  const modules = { user: 'user', client: 'client', user_auth_scheme: 'scheme', plugin: 'plugin' };
  writeFileSync(`${SCRATCH}/provider.conf`, `
    port=4593
    bind_address="127.0.0.1"
    external_url="${URL}"
    login_url="login.html"
    api_prefix="api"
    static_files_path="${SCRATCH}/pages/"
    static_files_mime_types=(${Object.entries(types).map(([ending, type]) => `{extension=".${ending}" mime_type="${type}"}`)})
    log_mode="console"
    log_level="ERROR"
    cookie_secure=0
    session_key="PROVIDER_SESSION"
    admin_scope="g_admin"
    profile_scope="g_profile"
    ${Object.entries(modules).map(([key, dir]) => `${key}_module_path="${root}/usr/lib/glewlwyd/${dir}"`).join('\n')}
    hash_algorithm="SHA512"
    database={type="sqlite3" path="${SCRATCH}/provider.db"}\n`);
  const child = spawn(`${root}/usr/bin/glewlwyd`, [`--config-file=${SCRATCH}/provider.conf`], { stdio: 'inherit' });
  process.on('exit', () => child.kill('SIGKILL'));
  while (!(await fetch(`${URL}/config`).catch(() => false))) {
    assert.equal(child.exitCode, null, 'Glewlwyd has ended');
    await setTimeout(200);
  }
  return child;
}

/**
 * Starts the provider, and returns its process.
 * @param {string} callback the client's redirect URI
 * @param {Record<string, string[]>} users each with their groups
 */
export async function startProvider(callback, users) {
  const child = await launch();
  let cookie = '';
  /** @type {(method: string, path: string, body?: object) => Promise<Response>} */
  const admin = async (method, path, body) => {
    const headers = { cookie, 'content-type': 'application/json' };
    const response = await fetch(`${URL}/api/${path}`, { method, headers, body: body && JSON.stringify(body) });
    if (!response.ok) assert.fail(`${method} ${path}: ${response.status} ${await response.text()}`);
    return response;
  };
  // The package's database has this administrator.
  const session = await admin('POST', 'auth/', { username: 'admin', password: 'password' });
  cookie = session.headers.get('set-cookie')?.split(';')[0] ?? '';

  const directory = await (await admin('GET', 'mod/user/database')).json();
  directory.parameters['data-format'].groups = { multiple: true, read: true, write: true, 'profile-read': true };
  await admin('PUT', 'mod/user/database', directory);
  await admin('PUT', 'mod/user/database/reset');
  await admin('PUT', 'scope/openid', { display_name: 'Open ID', description: 'Open ID', password_required: true, password_max_age: 0, scheme: {} });
  const { privateKey: key, publicKey: cert } = generateKeyPairSync('rsa', {
    modulusLength: 2048,
    publicKeyEncoding: { type: 'spki', format: 'pem' },
    privateKeyEncoding: { type: 'pkcs8', format: 'pem' },
  });
  await admin('POST', 'mod/plugin/', {
    module: 'oidc', name: 'oidc', display_name: 'oidc',
    parameters: {
      iss: ISSUER, 'jwt-type': 'rsa', 'jwt-key-size': '256', key, cert, 'jwks-show': true,
      'access-token-duration': 3600, 'refresh-token-duration': 3600, 'code-duration': 600, 'refresh-token-rolling': true,
      'auth-type-code-enabled': true, 'auth-type-refresh-enabled': true, 'auth-type-token-enabled': false,
      'auth-type-id-token-enabled': true, 'auth-type-none-enabled': false, 'auth-type-password-enabled': false,
      'auth-type-client-enabled': false, 'allow-non-oidc': false, 'subject-type': 'public',
      'pkce-allowed': true, 'pkce-required': true, 'pkce-method-plain-allowed': false,
      'allowed-scope': ['openid'], 'email-claim': 'mandatory', 'name-claim': 'no', scope: [],
      claims: [{ name: 'groups', 'user-property': 'groups', type: 'string', mandatory: true, 'on-demand': false, scope: [] }],
    },
  });
  await admin('POST', 'client/', {
    client_id: 'quelea', name: 'Quelea', confidential: true, password: SECRET, enabled: true, scope: [],
    redirect_uri: [callback], authorization_type: ['code'], token_endpoint_auth_method: ['client_secret_basic'],
  });
  for (const [username, groups] of Object.entries(users)) {
    await admin('POST', 'user/', { username, email: `${username}@example.com`, password: PASSWORD, scope: ['openid'], enabled: true, groups });
  }
  return child;
}
