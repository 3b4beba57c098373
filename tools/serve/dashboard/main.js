// Shows the view that the address names.

import { $, h, note, show, toned } from './dom.js';
import { connect, flock, isHealthy } from './flock.js';
import { address, enter, leave, render, title } from './page.js';
import { showMember, signIn } from './session.js';
import { alerts, events, logs } from './views/activity.js';
import { apps } from './views/apps.js';
import { deploy } from './views/deploy.js';
import { nodes } from './views/nodes.js';
import { hosts, images, secrets } from './views/objects.js';
import { overview } from './views/overview.js';
import { volumes } from './views/volumes.js';

/** Each is called with the rest of the path. */
const SECTIONS = { '': overview, apps, deploy, nodes, volumes, hosts, images, secrets, alerts, events, logs };

function summarize() {
  if (!flock.apps || !flock.nodes) return;
  const alive = flock.nodes.filter((node) => node.state === 'alive').length;
  const healthy = [...flock.apps.values()].filter(isHealthy).length;
  const part = (n, all, words) => toned(n < all ? 'bad' : 'good', `${n} of ${all} ${words}`);
  show($('summary'), part(alive, flock.nodes.length, 'nodes alive'), ' · ',
    part(healthy, flock.apps.size, 'apps healthy'));
}

function route() {
  const [section, ...rest] = address().path.split('/');
  const entry = (path) => h('a', { href: `#/${path}`, 'aria-current': path === section && 'page' },
    path ? path[0].toUpperCase() + path.slice(1) : 'Overview');
  show($('menu'), Object.keys(SECTIONS).filter((path) => flock.may[path] ?? true).map(entry));
  const unknown = () => [title('Not found'), note('The dashboard has no such view.')];
  enter(() => (Object.hasOwn(SECTIONS, section) ? SECTIONS[section] : unknown)(...rest));
}

addEventListener('keydown', (event) => {
  if (event.key !== '/' || event.target.matches('input, textarea, select') || !$('filter')) return;
  event.preventDefault();
  $('filter').focus();
});

addEventListener('signedout', (event) => {
  flock.isSignedOut = true;
  leave();
  signIn(event.detail);
});
flock.onchange = () => {
  if (flock.isSignedOut) return;
  summarize();
  render();
};
addEventListener('hashchange', () => {
  if (!location.hash.startsWith('#/')) return location.reload();
  if (!flock.name || flock.isSignedOut) return;
  $('confirm').close();
  route();
  document.querySelector('h1').focus();
});
await connect();
show($('flock'), flock.name);
showMember(flock.member);
route();
