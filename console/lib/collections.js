// The JSON shapes of Redis collections. Redis commands fail on a value that has the type but not the shape.

const isPairs = (json, isValid = () => true) => Array.isArray(json) && json.every((pair) => Array.isArray(pair) && pair.length === 2 && isValid(pair[1]));
const isScore = (score) => Number.isFinite(score) || (typeof score === 'string' && /^[-+]?(inf|\d+(\.\d+)?)$/.test(score));

const SHAPES = new Map([
  ['hash', ['a JSON object', (json) => isPairs(json) || (json instanceof Object && !Array.isArray(json))]],
  ['list', ['a JSON array', Array.isArray]],
  ['set', ['a JSON array', Array.isArray]],
  ['zset', ['a JSON array of [member, score] pairs', (json) => isPairs(json, isScore)]],
]);

/** Returns why Redis clients could not use a value with this content type, if they could not. */
export function collectionProblem(contentType, text) {
  const name = /^\s*application\/vnd\.quorate\.(\w+)\+json\s*(;|$)/i.exec(contentType)?.[1].toLowerCase();
  if (!SHAPES.has(name)) return undefined;
  const [shape, fits] = SHAPES.get(name);
  try {
    return fits(JSON.parse(text)) ? undefined : `A Redis ${name} must be ${shape}.`;
  } catch (error) {
    return `A Redis ${name} must be ${shape}: ${error.message}`;
  }
}
