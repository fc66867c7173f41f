// The health warnings of all members, each with its remedy.

import { useFaultCauses } from '../lib/fault-causes.js';
import { count, names } from '../lib/format.js';
import { html } from '../lib/ui.js';
import { Card } from './basics.js';

const WAIT = 'Wait: the node resolves this itself. If it stays, run the command.';
const HEAL = 'An injected fault causes this. Heal it with the command, or under Try a quorum.';

/** Remedies for the codes whose text and command do not give one. */
const REMEDIES = {
  member_down: 'Start the node, or repair its network. If it is permanently lost, replace or remove it.',
  member_degraded: "Check that machine's disk, CPU and network. Requests return to the node when it recovers.",
  too_few_live: 'Start the nodes that are down, or wait until they have synced.',
  fewer_than_n: 'Add nodes, or use a lower replication factor.',
  settings_differ: 'Give all nodes the same [cluster] settings, and restart those that you change.',
  joiner_unreachable: "Check the new node's node.advertise, and that the members can reach its peer port.",
  coordinates_nothing: "Check the node's clock and its log. Other nodes coordinate its writes meanwhile.",
  stays_out: 'Correct the cause, and restart the node.',
  hints_unreadable: 'Check the disk. After a downgrade, run the newer version until its hints are delivered.',
  change_is_slow: "Check these members' load, and that their workers are not paused.",
  reduced_redundancy: 'Stop no other node until the change is complete.',
  starting: WAIT,
  waiting: 'Start the other seeds, or admit this node to the cluster.',
  syncing: WAIT,
  quarantined: WAIT,
  transfer_failed: WAIT,
};

/** Merges the warnings that several members report about one subject. The connected node's wording comes first. */
function collect(status, members) {
  const others = members.filter(({ name }) => name !== status.node);
  const reported = [[status.node, status.attention], ...others.map(({ name, report }) => [name, report?.warnings])];
  const merged = new Map();
  for (const [name, warnings = []] of reported) {
    for (const warning of warnings) {
      // Members measure times and sizes differently. Digits within a name do not match.
      const subject = `${warning.code} ${warning.text.replace(/(^|[ (])\d\S*/g, '')}`;
      if (!merged.has(subject)) merged.set(subject, { ...warning, reporters: new Set() });
      merged.get(subject).reporters.add(name);
    }
  }
  return [...merged.values()];
}

export function Warnings({ status, members, hasRelay }) {
  const warnings = collect(status, members);
  const isInjected = useFaultCauses(status.node, members, warnings, hasRelay);
  if (!warnings.length || !isInjected) return null;
  // The node's own advice follows a semicolon, and assumes a real failure.
  const advise = (warning) =>
    isInjected(warning)
      ? { ...warning, text: warning.text.replace(/; (start|if) .*/, ''), remedy: HEAL, command: 'quorate fault heal' }
      : { ...warning, remedy: REMEDIES[warning.code] };
  const item = ({ text, remedy, command, reporters }) =>
    html`<li>
      <div>
        <b>${text}</b>
        ${remedy && html`<p>${remedy}</p>`}
        <p class="muted">Reported by ${names(reporters)}</p>
      </div>
      <div class="remedy"><span class="muted">Run</span><code>${command || 'quorate doctor'}</code></div>
    </li>`;
  return html`<${Card} title="Needs attention" aside=${count(warnings.length, 'warning')}>
    <ul class="warnings" tabindex="0" aria-label="Warnings">${warnings.map(advise).map(item)}</ul>
  <//>`;
}
