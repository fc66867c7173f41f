// The progress of a layout change: what moves, and which members it waits for.

import { count, names, number } from '../lib/format.js';
import { html } from '../lib/ui.js';
import { Card, NodeName } from './basics.js';

const AWAITED = { ack: 'to adopt the layout', synced: 'to finish copying', sync_ack: 'to read from the new owners' };

/** Lists a layout's changes. The node also reports a new counter, set, map or linearizable bucket as emptied. */
export function describeChanges({ changes }) {
  const isCreated = (bucket) => ['emptied', 'configured'].every((verb) => changes.includes(`${bucket} ${verb}`));
  const reword = (text, bucket) => (isCreated(bucket) ? `${bucket} created` : text);
  return names(new Set(changes.map((text) => text.replace(/^(bucket \S+) (?:emptied|configured)$/, reword))));
}

export function LayoutChange({ change, moves, cluster }) {
  const receiver = ({ name, partitions, from }) => {
    const left = cluster.members.find((member) => member.name === name)?.report?.partitions_to_receive;
    // A member starts to copy only after all members have adopted the layout.
    const isKnown = left !== undefined && !change.waits_for.some(({ awaited }) => awaited === 'ack');
    const copied = isKnown ? Math.max(0, partitions - left) : 0;
    return html`<tr>
      <th scope="row"><${NodeName} name=${name} cluster=${cluster} /></th>
      <td>${from.size ? `takes over from ${names(from)}` : 'adds replicas'}</td>
      <td class="number">${isKnown ? number(copied) : '–'} of ${number(partitions)}</td>
    </tr>`;
  };
  const waits = Object.entries(AWAITED).map(([step, action]) => {
    const members = change.waits_for.filter(({ awaited }) => awaited === step);
    const listed = members.map(({ member, state }) => (state === 'down' ? `${member} (down)` : member));
    return members.length > 0 && html`<p class="muted">Waiting for ${names(listed)} ${action}.</p>`;
  });
  return html`<${Card} title="Layout change in progress" aside="Step ${change.done} of ${change.total}">
    <p><b>${describeChanges(change)}</b></p>
    <progress value=${change.done} max=${change.total || 1} aria-label="Progress of the layout change" />
    ${waits}
    ${moves.receivers.length > 0 &&
    html`<p>The outer marks on the ring show the ${count(moves.partitions.length, 'partition')} with new owners.</p>
      <table>
        <thead><tr><th>Node</th><th>Move</th><th class="number">Partitions copied</th></tr></thead>
        <tbody>${moves.receivers.map(receiver)}</tbody>
      </table>`}
  <//>`;
}
