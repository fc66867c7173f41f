// Changes only the white space of JSON. Serialising a parsed value would round numbers and drop duplicate keys.

const TOKEN = /"[^"\\]*(?:\\.[^"\\]*)*"|[[{]\s*[\]}]|[[\]{}:,]|[^\s[\]{}:,"]+/g;
const MAX_CHARS = 1 << 20;
const MAX_DEPTH = 32;

function tokenize(text = '') {
  try {
    return text.length <= MAX_CHARS && JSON.parse(text) instanceof Object ? text.match(TOKEN) : undefined;
  } catch {
    return undefined;
  }
}

/** Returns an object or array on one line, and any other text unchanged. */
export const compact = (text) => tokenize(text)?.join('') ?? text;

/** Returns an object or array indented, and any other text unchanged. */
export function indent(text) {
  let [result, depth] = ['', 0];
  const line = (step) => `\n${'  '.repeat((depth += step))}`;
  for (const token of tokenize(text) ?? []) {
    if (token === '{' || token === '[') result += token + line(1);
    else if (token === '}' || token === ']') result += line(-1) + token;
    else result += token + (token === ',' ? line(0) : token === ':' ? ' ' : '');
    if (depth > MAX_DEPTH) return text;
  }
  return result || text;
}
