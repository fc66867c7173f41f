// Each owner's copy of a key, side by side.

import { count, time } from '../lib/format.js';
import { html } from '../lib/ui.js';
import { hasWrite, isKnown, writesOf } from '../lib/versions.js';
import { NodeName, Pill } from './basics.js';
import { Countdown, Value } from './value.js';

const WITHOUT_VALUE = {
  missing: 'No copy',
  deleted: 'Deleted or expired',
  unreachable: 'Did not respond',
  failed: 'Could not read its copy',
};

/** Returns a tone and a label that compare one copy with the others. */
function verdict(copy, copies) {
  if (!isKnown(copy)) return ['bad', copy.state];
  const known = copies.filter(isKnown);
  if (known.every(({ digest }) => digest === copy.digest)) return known.length > 1 ? ['good', 'in sync'] : ['', 'up'];
  // A copy is not called stale, because the write that it lacks may never have been acknowledged.
  const lacksWrite = (own) => known.some((other) => writesOf(other).some(({ dot }) => hasWrite(other, dot) && !hasWrite(own, dot)));
  if (lacksWrite(copy)) return ['warn', 'lacks a write'];
  return known.some(lacksWrite) ? ['good', 'has all writes'] : ['warn', 'differs'];
}

/** `footer` may render more for each copy. */
export function Replicas({ copies, cluster, footer }) {
  const version = (sibling) =>
    html`<${Value} sibling=${sibling} />
      <p class="muted" title="Version ${sibling.dot}">
        Written ${time(sibling.written_at)}${sibling.expires_at && html`, <${Countdown} until=${sibling.expires_at} />`}
      </p>`;
  const column = (copy) => {
    const [tone, label] = verdict(copy, copies);
    const omitted = copy.sibling_count - copy.siblings.length;
    return html`<li key=${copy.node} class="replica ${tone}" aria-label="Replica ${copy.node}">
      <div class="row spread"><${NodeName} name=${copy.node} cluster=${cluster} /><${Pill} tone=${tone}>${label}<//></div>
      ${copy.state === 'value' ? copy.siblings.map(version) : html`<p class="value absent">${WITHOUT_VALUE[copy.state]}</p>`}
      ${omitted > 0 && html`<p class="muted">and ${count(omitted, 'older sibling')}</p>`}
      <p class="muted">${copy.region} / ${copy.zone}${copy.digest && html` · <code title="Digest">${copy.digest.slice(0, 8)}</code>`}</p>
      ${footer?.(copy)}
    </li>`;
  };
  return html`<ul class="replicas">${copies.map(column)}</ul>`;
}
