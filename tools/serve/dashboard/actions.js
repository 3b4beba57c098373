// Buttons that show a command, and run it once that is confirmed.

import { call } from './api.js';
import { $, h, show } from './dom.js';
import { flock, loadNodes } from './flock.js';
import { reload } from './page.js';

const quoted = (word) => (/^[\w./:=@,+-]+$/.test(word) ? word : `'${word.replaceAll("'", "'\\''")}'`);
export const commandLine = (words) => ['quelea', ...words.map(String).map(quoted)].join(' ');

/** A button for a command that needs a right. The value of `input` becomes its last word. */
export function action(right, label, words, input) {
  if (!flock.may[right]) return false;
  return h('form', { 'data-words': JSON.stringify(words.map(String)) }, input, h('button', {}, label));
}

export const actions = (...all) => all.flat().some(Boolean) && h('div', { class: 'actions' }, all);
export const field = (label, attributes) => h('input', { 'aria-label': label, required: '', ...attributes });

let current;

function ask(words) {
  const own = (current = {});
  const say = (question, result) => {
    show($('question'), question);
    show($('result'), result);
  };
  say('Run this command?');
  show($('command'), commandLine(words));
  show($('close'), 'Cancel');
  $('run').hidden = false;
  $('run').onclick = async () => {
    $('run').hidden = true;
    show($('close'), 'Close');
    $('close').focus();
    say('Running…', 'The command continues if you close this.');
    const end = await call('/command', words)
      .then(async (response) => ['Done', await response.text()])
      .catch((error) => ['Failed', error.message]);
    reload();
    loadNodes().catch(() => {});
    // A failure is shown even after the dialog was closed or used for another command.
    if (end[0] === 'Failed' && !$('confirm').open) {
      show($('command'), commandLine(words));
      $('run').hidden = true;
      $('confirm').showModal();
    } else if (current !== own) {
      return;
    }
    say(...end);
  };
  $('confirm').showModal();
}

addEventListener('submit', (event) => {
  const words = event.target.dataset.words;
  if (!words) return;
  event.preventDefault();
  ask([...JSON.parse(words), ...[...event.target.querySelectorAll('input, select')].map((input) => input.value)]);
});
