// The requests that the quorum page has sent, newest first.

import { names } from '../lib/format.js';
import { html } from '../lib/ui.js';
import { Card, Empty, Failure, Pill } from './basics.js';
import { Timeline } from './timeline.js';

const MAX_QUOTED_CHARS = 40;

function quote({ deleted, value }) {
  if (value === undefined) return deleted ? 'a delete' : 'binary data';
  return `“${value.slice(0, MAX_QUOTED_CHARS)}${value.length > MAX_QUOTED_CHARS ? '…' : ''}”`;
}

export function RequestLog({ entries, cluster }) {
  const entry = ({ number, kind, level, via, object, error, newerOn = [] }, index) => {
    const counts = object?.read ?? object?.write;
    const isStale = newerOn.length > 0;
    return html`<details key=${number} class="request" open=${index === 0}>
      <summary>
        <b>${kind}</b> with ${level}${via && ` through ${via}`}
        ${object && html` → <b>${object.siblings.map(quote).join(' and ') || 'no value'}</b>`}
        <${Pill} tone=${error ? 'bad' : isStale ? 'warn' : 'good'}>${error ? 'failed' : isStale ? 'stale read' : 'ok'}<//>
      </summary>
      <div class="stack">
        <${Failure} error=${error} />
        ${counts &&
        html`<p>
          ${counts.answered} of ${counts.n} replicas answered, and the quorum needed ${counts.needed}.
          ${isStale && ` A newer value was on ${names(newerOn)}, but no replica in the quorum had it.`}
        </p>`}
        ${object?.explain && html`<${Timeline} explain=${object.explain} cluster=${cluster} />`}
      </div>
    </details>`;
  };
  return html`<${Card} title="Requests">
    <div aria-live="polite">
      ${entries.length ? entries.map(entry) : html`<${Empty} title="No requests yet">Each request gets a timeline of its replicas here.<//>`}
    </div>
  <//>`;
}
