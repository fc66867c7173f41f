// The editor refuses what would make a Redis collection unusable.

import assert from 'node:assert/strict';
import { it } from 'node:test';
import { collectionProblem } from '../../console/lib/collections.js';

it('a collection must keep its shape, but any JSON value is an element', () => {
  const cases = [
    ['hash', ['{"age": 37}', '{}', '[["a", 1]]'], ['{"age": }', '["a"]', 'null', '']],
    ['list', ['[1, "a", null]'], ['{}', '[1,]']],
    ['set', ['[]'], ['"a"']],
    ['zset', ['[["a", 1.5], ["b", "-inf"]]'], ['[["a", "high"]]', '[["a", 1e999]]', '{"a": 1}']],
    ['other', ['anything'], []],
  ];
  for (const [name, valid, invalid] of cases) {
    const accepted = [...valid, ...invalid].filter((text) => !collectionProblem(`application/vnd.quorate.${name}+json`, text));
    assert.deepEqual(accepted, valid);
  }
});
