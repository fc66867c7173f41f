// Chooses the key, the coordinator and the consistency levels of a request.

import { need } from '../lib/levels.js';
import { setParams } from '../lib/route.js';
import { html, submitting, useTyped } from '../lib/ui.js';
import { Card, Checkbox, SelectField, TextField } from './basics.js';

/** `n` is the number of replicas, and `coordinators` lists the nodes that can be chosen, if any. */
export function RequestForm({ request, onRequest, n, coordinators, lab }) {
  const counts = Array.from({ length: n }, (_, index) => String(index + 1));
  const levels = [...counts, 'quorum', 'all'];
  const total = need(request.r, [n]).total + need(request.w, [n]).total;
  const bind = (name) => ({ value: request[name], onValue: (value) => onRequest({ [name]: value }) });
  return html`<${Card} title="Send a request">
    <div class="fields">
      <${Committed} label="Bucket" name="bucket" value=${request.bucket} />
      <${Committed} label="Key" name="key" value=${request.key} />
    </div>
    ${coordinators.length > 0 && html`<${SelectField} label="Coordinator" options=${coordinators} ...${bind('via')} />`}
    <form class="fields" onSubmit=${submitting(lab.write)}>
      <${TextField} label="Value" ...${bind('value')} />
      <${SelectField} label="W" options=${levels} ...${bind('w')} />
      <button disabled=${lab.refusal || !lab.canWrite} title=${!lab.canWrite && 'Needs the write right'} aria-disabled=${lab.isBusy}>Write</button>
    </form>
    <form class="fields" onSubmit=${submitting(lab.read)}>
      <${Checkbox} label="Read repair" checked=${request.repairs} onValue=${(repairs) => onRequest({ repairs })} />
      <${SelectField} label="R" options=${levels} ...${bind('r')} />
      <button disabled=${lab.refusal} aria-disabled=${lab.isBusy}>Read</button>
    </form>
    ${n > 0 && !lab.refusal &&
    html`<p class="muted">
      <b>R + W = ${total}, N = ${n}. </b>
      ${total > n ? 'A read at this R overlaps every write acknowledged at this W.' : 'A read can miss an acknowledged write.'}
    </p>`}
  <//>`;
}

/** A text field that changes a URL parameter when the user leaves it or presses Enter. */
function Committed({ label, name, value }) {
  const [typed, setTyped] = useTyped(value);
  const commit = ({ target }) => (target.value ? setParams({ [name]: target.value }) : setTyped(value));
  return html`<${TextField} label=${label} value=${typed} onValue=${setTyped} onChange=${commit} />`;
}
