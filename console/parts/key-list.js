// One page of a bucket's keys, or of an index's rows. The list is never counted or loaded whole, so its size does not matter.

import { count, printable } from '../lib/format.js';
import { queryIndex } from '../lib/indexes.js';
import { escapeBytes, listKeys } from '../lib/objects.js';
import { useResource } from '../lib/resource.js';
import { link, setParams } from '../lib/route.js';
import { html, submitting, useEffect, useTyped } from '../lib/ui.js';
import { Empty, Loaded, Pill, TextField } from './basics.js';
import { Direction, IndexQuery } from './index-query.js';

const PAGE_KEYS = 50;
const TYPING_PAUSE_MS = 200;

/** The list is loaded again whenever `changes` rises. */
export function KeyList({ settings, prefix = '', range, cursor, selected, selection, canWrite, changes }) {
  const { bucket, role, backing } = settings;
  const query = { prefix, ...range, cursor, limit: PAGE_KEYS };
  const load = () => (range.index ? queryIndex(bucket, query) : listKeys(bucket, role, query));
  const page = useResource(load, [bucket, JSON.stringify(query)], { refreshOn: [changes] });
  const [typed, setTyped] = useTyped(prefix);
  useEffect(() => {
    const timer = setTimeout(() => typed !== prefix && setParams({ prefix: typed, group: '', cursor: '' }), TYPING_PAUSE_MS);
    return () => clearTimeout(timer);
  }, [typed]);

  const here = (params) => link('data', { bucket, prefix, ...range, ...params });
  const open = () => typed && (location.hash = here({ prefix: typed, key: typed }));
  const item = ({ key, key_b64, siblings, term }) =>
    html`<li>
      <a href=${here(key ? { cursor, key } : { cursor, key_b64 })} aria-current=${key_b64 === selected}>
        <code>${key ?? escapeBytes(key_b64)}</code>
        ${term && html`<code class="term">${printable(term)}</code>`}
        ${siblings > 1 && html`<${Pill} tone="warn">${count(siblings, 'sibling')}<//>`}
      </a>
    </li>`;
  const list = ({ keys, cursor: next }) => html`
    ${keys.length > 0
      ? html`<ul class="list keys" aria-label="Keys">${keys.map(item)}</ul>`
      : html`<${Empty} title=${next ? 'No keys on this page' : 'No keys'} />`}
    ${(cursor || next) &&
    html`<div class="row spread">
      <span>${cursor && html`<a href=${here(selection)}>First page</a>`}</span>
      ${next && html`<a href=${here({ ...selection, cursor: next })}>Next page</a>`}
    </div>`}
  `;
  return html`<form class="fields" onSubmit=${submitting(open)}>
      <${TextField} label="Key or prefix" value=${typed} onValue=${setTyped} /><button>Open</button>
    </form>
    <${IndexQuery} settings=${settings} range=${range} />
    ${!range.index && html`<${RangeForm} range=${range} />`}
    ${!backing && canWrite && html`<a href=${here({ cursor, add: 1 })}>Add a key</a>`}
    ${role === 'cache' &&
    html`<p class="muted">
      These keys are cached in this region. ${backing && html`<a href=${link('data', { bucket: backing })}>Browse all of ${backing}</a>`}
    </p>`}
    <${Loaded} resource=${page}>${list}<//>`;
}

/** The bounds apply when the form is submitted, because half-typed ones are often in the wrong order. */
function RangeForm({ range }) {
  const [start, setStart] = useTyped(range.start ?? '');
  const [end, setEnd] = useTyped(range.end ?? '');
  return html`<details open=${Boolean(range.start || range.end || range.reverse)}>
    <summary>Range</summary>
    <form class="fields" onSubmit=${submitting(() => setParams({ start, end, cursor: '' }))}>
      <${TextField} label="From" value=${start} onValue=${setStart} />
      <${TextField} label="Before" value=${end} onValue=${setEnd} /><button>Apply</button>
    </form>
    <${Direction} range=${range} />
  </details>`;
}
