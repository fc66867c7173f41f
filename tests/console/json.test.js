// Formatting JSON changes nothing but white space.

import assert from 'node:assert/strict';
import { it } from 'node:test';
import { compact, indent } from '../../console/lib/json.js';

it('indents as JSON.stringify does', () => {
  const value = { a: [1, { b: null }, [], {}], 'c: [,': 'x\\", }', d: true };
  assert.equal(indent(JSON.stringify(value)), JSON.stringify(value, null, 2));
});

it('keeps numbers, escapes, and the order and duplicates of keys', () => {
  const text = String.raw`{"2":12345678901234567890123,"1":[1.10,-0,1E400],"1":"\u0041\/\ud800  \\","e":[ ]}`;
  assert.notEqual(indent(text), text);
  assert.equal(compact(indent(text)), text);
});

it('leaves other text, and JSON that is too deep or too large, as it is', () => {
  const [deep, large] = ['['.repeat(5000) + ']'.repeat(5000), `[${'1,'.repeat(1 << 19)}1]`];
  for (const text of [undefined, '', ' 1 ', 'null', '"a"', '{"a": 1,}', '[1 2]', '\ufeff[1]', deep, large]) {
    assert.deepEqual([indent(text), compact(text)], [text, text]);
  }
});
