// Chooses one of a bucket's indexes, shows its progress, and takes the conditions of a query.

import { names } from '../lib/format.js';
import { EQUALS, getIndexes, leadingOperands } from '../lib/indexes.js';
import { useResource } from '../lib/resource.js';
import { setParams } from '../lib/route.js';
import { html, submitting, useTyped } from '../lib/ui.js';
import { Checkbox, Failure, Pill, SelectField, TextField } from './basics.js';

const POLL_MS = 3000;
/** No index can have this name. */
const NO_INDEX = '(none)';
const OPERANDS = [...EQUALS, 'from', 'below'];

const operandsOf = (params) => Object.fromEntries(OPERANDS.map((name) => [name, params[name] ?? '']));

/** Returns the URL parameters that describe a query. */
export const queryOf = (params) => ({ index: params.index, ...operandsOf(params), reverse: params.reverse });

export function IndexQuery({ settings, range }) {
  const polling = { intervalMs: range.index && POLL_MS, refreshOn: [range.index] };
  const { data: indexes = [], error } = useResource(() => getIndexes(settings), [], polling);
  if (indexes.length === 0 && !range.index) return null;
  const chosen = indexes.find(({ name }) => name === range.index);
  const choose = (name) => setParams({ ...operandsOf({}), index: name !== NO_INDEX && name, start: '', end: '', cursor: '' });
  const options = [NO_INDEX, ...indexes.map(({ name }) => name)];
  return html`<${SelectField} label="Index" options=${options} value=${range.index ?? NO_INDEX} onValue=${choose} />
    <${Failure} error=${error} />
    ${chosen && html`<${Progress} ...${chosen} /><${Conditions} key=${chosen.name} fields=${chosen.fields} range=${range} />`}`;
}

function Progress({ ready, scope, members }) {
  const describe = ({ node, state, percent }) => `${node}: ${state === 'building' ? `${percent}%` : state}`;
  return html`<div class="row muted" role="status" aria-label="State of the index">
    <${Pill} tone=${ready ? 'good' : 'warn'}>${ready ? 'ready' : 'not ready'}<//>
    <span>${names(members.filter(({ state }) => state !== 'built').map(describe))}</span>
    ${scope === 'group' && html`<span>Queries need a group's prefix.</span>`}
  </div>`;
}

/** Offers equality up to the first field without an operand, and bounds on that field. */
function Conditions({ fields, range }) {
  const [json, setJson] = useTyped(JSON.stringify(operandsOf(range)));
  const typed = JSON.parse(json);
  const fixed = leadingOperands(typed).length;
  const bounded = fields[fixed];
  const equals = fields.slice(0, fixed + 1).map((field, at) => [EQUALS[at], `${field} equals`]);
  const bounds = bounded ? Object.entries({ from: `${bounded} from`, below: `${bounded} below` }) : [];
  const shown = Object.fromEntries([...equals, ...bounds].map(([name]) => [name, typed[name]]));
  const input = ([name, label]) =>
    html`<${TextField} label=${label} value=${typed[name]} onValue=${(text) => setJson(JSON.stringify({ ...typed, [name]: text }))} />`;
  return html`<form class="stack tight" onSubmit=${submitting(() => setParams({ ...operandsOf(shown), cursor: '' }))}>
    ${equals.map(input)} ${bounded && html`<div class="fields">${bounds.map(input)}</div>`}
    <p class="muted"><code>42</code> is a number; <code>open</code> and <code>"42"</code> are strings.</p>
    <div class="row spread"><${Direction} range=${range} /><button>Query</button></div>
  </form>`;
}

export const Direction = ({ range }) =>
  html`<${Checkbox}
    label="Highest first"
    checked=${Boolean(range.reverse)}
    onValue=${(checked) => setParams({ reverse: checked && 'true', cursor: '' })}
  />`;
