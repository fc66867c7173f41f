// A bucket's effective settings, by the names that `quorate bucket set` takes.

import { html } from '../lib/ui.js';
import { Facts } from './basics.js';

const NOT_SETTINGS = ['bucket', 'configured', 'defaults', 'etag', 'generation', 'layout', 'waits_for'];

const show = (value) => (value instanceof Object ? JSON.stringify(value) : String(value ?? 'none'));

export function Settings({ settings }) {
  const facts = Object.entries({ ...settings, changes: Boolean(settings.changes) })
    .filter(([name]) => !NOT_SETTINGS.includes(name))
    .map(([name, value]) => [name, show(value) + (settings.defaults.includes(name) ? ' (default)' : '')]);
  return html`<details><summary>Settings</summary><${Facts} facts=${facts} /></details>`;
}
