// @ts-check
// Signing in to `quelea serve`, and out again.

import { forget, remember, request } from './api.js';
import { $, h, note, show } from './dom.js';

/** @typedef {{ person: string, role: string, other_roles: string[] }} Member */

let isAsking = false;

/**
 * Replaces the page with the ways to sign in.
 * @param {string} reason why the last token did not work; empty if there was none
 */
export async function signIn(reason) {
  if (isAsking) return;
  isAsking = true;
  forget();
  const { provider } = await (await fetch('/sign-in')).json();
  const input = h('input', { type: 'password', name: 'token', required: '', autocomplete: 'off' });
  const form = h('form', { class: 'controls' }, h('label', {}, 'Token', input), h('button', {}, 'Sign in with the token'));
  form.onsubmit = (/** @type {Event} */ event) => {
    event.preventDefault();
    remember(input.value.trim());
    location.reload();
  };
  document.title = 'Sign in · Quelea';
  for (const id of ['menu', 'summary', 'member', 'offline']) $(id)?.remove();
  $('view')?.replaceWith(h('main', { id: 'sign-in' }, h('section', {},
    h('h1', {}, 'Sign in'),
    reason && h('p', { class: 'warn', role: 'alert' }, reason),
    provider && h('p', {}, h('a', { href: '/login', class: 'button primary' }, 'Sign in with your provider')),
    form,
    note('An operator makes a token with ', h('code', {}, 'quelea serve token add'), '.'))));
}

async function signOut() {
  // Only a session of the provider ends at the service; a token stays valid elsewhere.
  await request('DELETE', '/api/v1/session').catch(() => {});
  forget();
  location.replace('/');
}

/** @param {Member | null} member absent for a link of `quelea dashboard` */
export function showMember(member) {
  if (!member) return;
  const button = h('button', {}, 'Sign out');
  button.onclick = signOut;
  const other = (/** @type {string} */ role) => [h('a', { href: `/login?role=${role}` }, `Switch to ${role}`), ' '];
  show($('member'), `${member.person} as ${member.role} `, member.other_roles.map(other), button);
}
