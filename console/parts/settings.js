// A bucket's effective settings, by the names that `quorate bucket set` takes.

import { bytes, number } from '../lib/format.js';
import { html, useState } from '../lib/ui.js';
import { Facts } from './basics.js';
import { SettingsForm } from './settings-form.js';

const NOT_SETTINGS = ['bucket', 'configured', 'defaults', 'etag', 'generation', 'layout', 'placement', 'waits_for'];

const show = (value) => (value instanceof Object ? JSON.stringify(value) : String(value ?? 'none'));

const OVERLAPS = {
  everywhere: 'R and W overlap',
  in_region: 'R and W overlap in one region only',
  nowhere: 'R and W do not overlap',
};

/** Describes a bucket's replicas, levels and limits in one line. */
export function summary({ r, w, ttl, group_by, order_by, placement, max_rate, max_bytes, protected: isProtected }) {
  const regions = Object.entries(placement.replicas).map(([region, count]) => `${region} ${count}`);
  const replicas = `N ${placement.total}${regions.length > 1 ? ` (${regions.join(', ')})` : ''}`;
  const leaving = placement.leaving && `still written to ${placement.leaving.join(', ')}`;
  const groups = group_by && `grouped by ${group_by}`;
  const order = order_by && `ordered by ${order_by}`;
  const guardRails = [max_rate && `max ${number(max_rate)} requests/s`, max_bytes && `max ${bytes(max_bytes)}`, isProtected && 'protected'];
  return [replicas, `R ${r}`, `W ${w}`, ttl && `TTL ${ttl}`, groups, order, OVERLAPS[placement.overlap], leaving, ...guardRails]
    .filter(Boolean)
    .join(' · ');
}

export function Settings({ settings, canManage, onReload }) {
  const [isEditing, setEditing] = useState(false);
  // A node omits these unless they are set.
  const { changes = false, max_rate, max_bytes, protected: isProtected = false } = settings;
  const facts = Object.entries({ ...settings, changes, max_rate, max_bytes, protected: isProtected })
    .filter(([name]) => !NOT_SETTINGS.includes(name))
    .map(([name, value]) => [name, show(value) + (settings.defaults.includes(name) ? ' (default)' : '')]);
  return html`<details>
    <summary>Settings</summary>
    <div class="stack settings">
      ${isEditing
        ? html`<${SettingsForm} settings=${settings} onReload=${onReload} onClose=${() => setEditing(false)} />`
        : html`<${Facts} facts=${facts} />${canManage && html`<div><button onClick=${() => setEditing(true)}>Change settings</button></div>`}`}
    </div>
  </details>`;
}
