// Host names with their certificates, images, and the names of secrets and configs.

import { action } from '../actions.js';
import { view } from '../api.js';
import { ago, badge, bytes, code, count, joined, named, table, toned } from '../dom.js';
import { flock } from '../flock.js';
import { filter, matches, section, source, title } from '../page.js';

function certificate(route) {
  if (route.errors.length) return toned('bad', route.errors.join(' '));
  if (!route.expires_s) return route.tls === 'none' ? 'none' : badge('warn', 'pending');
  const days = Math.floor((route.expires_s - Date.now() / 1000) / 86400);
  return badge(days < 7 ? 'warn' : 'good', `${route.tls}, ${days} days left`);
}

const few = (names, draw, noun) => (names.length > 5 ? count(names.length, noun) : joined(names.map(draw)));
const nodeLinks = (names) => few(names, (name) => named('nodes', name), 'node');

export function hosts() {
  const shown = (routes) => routes.filter((it) => matches(it.host, it.app)).sort((a, b) => b.errors.length - a.errors.length);
  const empty = ['None: ', code('quelea run IMAGE -p HOST:PORT/https')];
  return [
    title('Host names', filter('host names')),
    section('hosts', false, source(() => view('hosts'), 10_000)((routes) => table(shown(routes), empty, {
      Host: (route) => route.host + route.path.replace(/\/$/, ''),
      App: (route) => [named('apps', route.app), route.to ? `:${route.to}` : ' (redirect)'],
      Certificate: certificate,
      Nodes: (route) => nodeLinks(route.nodes),
      Requests: (route) => route.traffic.responses.reduce((sum, n) => sum + n),
      '5xx': (route) => route.traffic.responses[4],
      Action: flock.may.node && ((route) => route.tls === 'acme' && action('node', 'Renew', ['ingress', 'renew', route.host])),
    }))),
  ];
}

export function images() {
  return [
    title('Images', filter('images')),
    section('images', false, source(() => view('images'), 15_000)((all) =>
      table(all.filter((image) => matches(image.reference, image.digest, image.used_by)), 'None.', {
        Image: (image) => image.reference,
        Digest: (image) => code(image.digest.slice(7, 19)),
        Size: (image) => bytes(image.size_bytes),
        Nodes: (image) => nodeLinks(image.nodes),
        'Used by': (image) => few(image.used_by, (app) => named('apps', app), 'app'),
      }))),
  ];
}

export function secrets() {
  const values = source(() => view('values'), 15_000);
  const list = (all, more) => table(all.filter((value) => matches(value.name)), 'None.', {
    Name: (value) => value.name, Changed: (value) => ago(value.since_ms), By: (value) => value.by, ...more,
  });
  return [
    title('Secrets and configs', filter('secrets and configs')),
    section('secrets', 'Secrets', values((it) => list(it.secrets, { 'Readable on': (value) => nodeLinks(value.readers) }))),
    section('configs', 'Configs', values((it) => list(it.configs, { Size: (value) => bytes(value.bytes) }))),
  ];
}
