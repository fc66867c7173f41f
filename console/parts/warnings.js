// The health warnings of all members, each with its remedy.

import { names } from '../lib/format.js';
import { html } from '../lib/ui.js';
import { Card } from './basics.js';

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

export function Warnings({ status, members }) {
  const warnings = collect(status, members);
  if (!warnings.length) return null;
  const item = ({ text, command, reporters }) =>
    html`<li>
      <div>${text}<div class="muted">Reported by ${names(reporters)}</div></div>
      <div class="remedy"><span class="muted">${command ? 'Remedy' : 'Diagnose'}</span><code>${command || 'quorate doctor'}</code></div>
    </li>`;
  return html`<${Card} title="Needs attention"><ul class="warnings">${warnings.map(item)}</ul><//>`;
}
