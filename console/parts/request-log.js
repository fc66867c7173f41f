// The requests that the quorum page has sent, newest first.

import { names, printable, quote } from '../lib/format.js';
import { html } from '../lib/ui.js';
import { Card, Empty, Failure, Pill } from './basics.js';
import { Timeline } from './timeline.js';

/** The tone, label and explanation of a read, by the status of the write that it missed. */
const MISSED = {
  acknowledged: ['warn', 'stale read', 'It missed an acknowledged write'],
  majority: ['warn', 'stale read', 'It missed a write that a majority had stored'],
  unknown: ['warn', 'may be stale', 'It missed a write that this page did not send, and that may not have been acknowledged'],
  unchecked: ['', 'not checked', 'The page could not inspect those replicas, so it cannot tell whether the read is stale'],
  failed: ['good', 'ok', 'It did not see a write that failed, which no read has to return'],
};

/** A request that is refused before it is sent has no trace, but its error names the replicas that were down. */
function traceOf({ explain, replicas = [] }) {
  const row = ({ node, state }) => ({ node, role: 'owner', sent_us: null, answered_us: null, result: state !== 'up' && state });
  return explain?.replicas.length ? explain : replicas.length > 0 && { replicas: replicas.map(row), decided_us: null, repaired: [], hinted: [] };
}

export function RequestLog({ entries, cluster }) {
  const entry = ({ number, kind, level, bucket, key, via, value, object, error, missed }, index) => {
    const counts = object?.read ?? object?.write;
    const [tone, label, reason] = error ? ['bad', 'failed'] : (MISSED[missed?.status] ?? ['good', 'ok']);
    const explain = object?.explain ?? traceOf(error?.problem ?? {});
    return html`<details key=${number} class="request" open=${index === 0}>
      <summary>
        <b>${kind} </b>${error && value !== undefined && `${quote({ value })} to `}<code>${bucket}/${printable(key)}</code> with ${level}
        ${via && ` through ${via}`}
        ${object && html` → <b>${object.siblings.map(quote).join(' and ') || 'no value'}</b>`}
        <${Pill} tone=${tone}>${label}<//>
      </summary>
      <div class="stack">
        <${Failure} error=${error} />
        ${counts &&
        html`<p>
          ${counts.answered} of ${counts.n} replicas answered, and the quorum needed ${counts.needed}.
          ${missed && ` ${reason}.`}${missed?.nodes.length > 0 && ` That write was on ${names(missed.nodes)}.`}
        </p>`}
        ${explain && html`<${Timeline} explain=${explain} hasFailed=${Boolean(error)} cluster=${cluster} />`}
      </div>
    </details>`;
  };
  return html`<${Card} title="Requests">
    <div aria-live="polite">
      ${entries.length ? entries.map(entry) : html`<${Empty} title="No requests yet">Each request gets a timeline of its replicas here.<//>`}
    </div>
  <//>`;
}
