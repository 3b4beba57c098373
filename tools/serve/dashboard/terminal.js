// A terminal in a pod. This module is loaded when the first one is opened.

import { search, token } from './api.js';
import { h, printable } from './dom.js';
import { FitAddon } from './vendor/addon-fit.js';
import { Terminal } from './vendor/xterm.js';

await new Promise((done) => {
  const sheet = h('link', { rel: 'stylesheet', href: 'vendor/xterm.css' });
  sheet.onload = sheet.onerror = done;
  document.head.append(sheet);
});

/** Runs a command in `parent`. Returns a function that ends it and removes the terminal. */
export function open(parent, { pod, container, argv }, onEnd) {
  // Links in a program's output are not followed.
  const terminal = new Terminal({ fontSize: 14, linkHandler: { activate() {} }, minimumContrastRatio: 4.5 });
  const fit = new FitAddon();
  terminal.loadAddon(fit);
  terminal.open(parent);
  fit.fit();
  const query = search({ pod, container, argv: JSON.stringify(argv), columns: terminal.cols, rows: terminal.rows });
  const socket = new WebSocket(`${location.origin.replace('http', 'ws')}/terminal${query}`, ['quelea-terminal', token]);
  socket.binaryType = 'arraybuffer';
  const opened = new Promise((done) => (socket.onopen = done));
  const send = (message) => opened.then(() => socket.readyState === WebSocket.OPEN && socket.send(message));
  let end = 'the connection was lost';
  socket.onmessage = ({ data }) => (typeof data === 'string' ? (end = data) : terminal.write(new Uint8Array(data)));
  socket.onclose = () => onEnd(printable(end));
  terminal.onData((text) => send(new TextEncoder().encode(text)));
  terminal.onBinary((text) => send(Uint8Array.from(text, (c) => c.charCodeAt())));
  terminal.onResize(({ cols, rows }) => send(JSON.stringify([cols, rows])));
  // Tab belongs to the program, so the keyboard needs another way out.
  terminal.attachCustomKeyEventHandler((event) => !(event.key === 'Tab' && event.shiftKey));
  const observer = new ResizeObserver(() => fit.fit());
  observer.observe(parent);
  terminal.focus();
  return () => {
    socket.onclose = socket.onmessage = null;
    socket.close();
    observer.disconnect();
    terminal.dispose();
  };
}
