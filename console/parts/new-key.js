// Adds a key, unless it has a value already.

import { PATCH_EXAMPLES, objectId, patch, replace, sendObject } from '../lib/objects.js';
import { useAction } from '../lib/resource.js';
import { setParams } from '../lib/route.js';
import { html, useEffect, useState } from '../lib/ui.js';
import { Card, Failure, TextField } from './basics.js';
import { PatchEditor, ValueEditor } from './editor.js';

export function NewKey({ settings, onChange }) {
  const [key, setKey] = useState('');
  const [next, setNext] = useState();
  const action = useAction();
  // The editor closes first, so that leaving asks no question.
  useEffect(() => next && setParams({ ...next, add: '' }), [next]);
  const { bucket, mode } = settings;
  const isPatched = mode in PATCH_EXAMPLES;
  const onSave = (...change) =>
    action.run(async () => {
      if (!key) throw new Error('Give the key a name.');
      const id = objectId(bucket, key);
      const read = await sendObject('GET', id, {});
      if (read.siblings.length) throw new Error(`${key} exists. Open it to edit it, or use another name.`);
      await (isPatched ? patch(id, read, ...change) : replace(id, settings, read, ...change));
      setNext({ key });
      onChange();
    });
  return html`<${Card} title="Add a key">
    <${TextField} label="Name" value=${key} onValue=${setKey} />
    <${Failure} error=${action.error} />
    ${!next &&
    html`<${isPatched ? PatchEditor : ValueEditor} object=${{ siblings: [] }} name=${key} ...${{ mode, onSave }} onCancel=${() => setNext({})} />`}
  <//>`;
}
