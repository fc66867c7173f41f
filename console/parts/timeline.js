// The trace of one request: when each replica was asked, when it answered, and whether it counted.

import { latency } from '../lib/format.js';
import { html } from '../lib/ui.js';
import { Degraded, NodeName, Pill } from './basics.js';

const RESULTS = {
  value: 'sent its copy',
  same: 'had the same copy',
  not_found: 'had no copy',
  acked: 'stored it',
  flushed: 'stored it on disk',
  timeout: 'timed out',
  down: 'was down',
  syncing: 'was syncing',
  refused: 'refused',
  error: 'failed',
};

function describe({ sent_us, answered_us, result }) {
  if (sent_us === null) return result ? (RESULTS[result] ?? result) : 'was not asked';
  if (answered_us === null) return 'had not answered yet';
  return `${RESULTS[result] ?? result} after ${latency((answered_us - sent_us) / 1e6)}`;
}

export function Timeline({ explain, hasFailed, cluster }) {
  const { replicas, decided_us, repaired, hinted } = explain;
  const end = 1.1 * Math.max(1, decided_us, ...replicas.flatMap((replica) => [replica.sent_us, replica.answered_us]));
  const at = (micros) => `${(100 * micros) / end}%`;
  const row = (replica) => {
    const { node, role, sent_us, answered_us, counted, hedged, degraded } = replica;
    const tone = counted ? 'counted' : answered_us === null ? 'pending' : '';
    return html`<li aria-label=${node}>
      <${NodeName} name=${node} cluster=${cluster} />
      <div class="track">
        ${sent_us !== null && html`<i class="bar ${tone}" style=${{ left: at(sent_us), width: at((answered_us ?? end) - sent_us) }} />`}
        ${decided_us !== null && html`<i class="decision" style=${{ left: at(decided_us) }} />`}
      </div>
      <div class="row">
        <span class="muted">${describe(replica)}</span>
        ${counted && html`<${Pill} tone="good">counted<//>`}
        ${role !== 'owner' && html`<${Pill}>${role}<//>`}
        ${hedged && html`<${Pill}>hedged<//>`}
        ${degraded && html`<${Degraded} cause=${degraded} />`}
        ${repaired.includes(node) && html`<${Pill} tone="info">repaired<//>`}
        ${hinted.includes(node) && html`<${Pill} tone="info">hint stored<//>`}
      </div>
    </li>`;
  };
  return html`<ul class="timeline" aria-label="Timeline">${replicas.map(row)}</ul>
    ${decided_us !== null && html`<p class="muted">The vertical line marks the ${hasFailed ? 'failure' : 'quorum'}, after ${latency(decided_us / 1e6)}.</p>`}`;
}
