// Compares replicas' copies of a key by their version vectors. A dot is `actor@stamp`, and stamps sort as text.

const actorOf = (dot) => dot.split('@')[0];
const stampOf = (dot) => dot.split('@')[1];

export const isKnown = ({ state }) => state !== 'unreachable' && state !== 'failed';

/** Returns whether a write has reached a copy, even if a later one has replaced it there. */
export const hasWrite = (copy, dot) => copy.version_vector.some((own) => actorOf(own) === actorOf(dot) && own >= dot);

/** Returns the writes that a copy consists of: its siblings, or the delete that it ends with. */
export function writesOf({ state, siblings, version_vector }) {
  return state === 'deleted' ? [{ dot: version_vector.reduce((a, b) => (stampOf(a) > stampOf(b) ? a : b), '@') }] : siblings;
}

/**
 * Returns the most serious write that a read has missed, with the nodes that have it, or `undefined`. Its `status` is
 * `acknowledged`, `majority`, `unknown` or `failed`, or `unchecked` if the read's own replicas could not be inspected.
 * Replicas do not record what a client was told, so that comes from this page's own `writes`. The `copies` are from
 * before the read.
 */
export function missedWrite(read, copies, writes, isLww) {
  const counted = read.explain.replicas.filter(({ counted: isCounted, role }) => isCounted && role === 'owner').map(({ node }) => node);
  const sources = copies.filter(({ node, digest }) => counted.includes(node) || digest === read.etag);
  const known = copies.filter(isKnown);
  const isEmptyEverywhere = read.siblings.length === 0 && copies.every((copy) => isKnown(copy) && copy.state !== 'value');
  if (!sources.every(isKnown)) return { status: 'unchecked', nodes: [] };
  if (isEmptyEverywhere) return undefined;

  const seen = { version_vector: [...read.siblings.map(({ dot }) => dot), ...sources.flatMap((copy) => copy.version_vector)] };
  const isMissed = ({ dot }) => !hasWrite(seen, dot) && !(isLww && seen.version_vector.some((own) => stampOf(own) > stampOf(dot)));
  const holders = ({ dot }) => known.filter((copy) => hasWrite(copy, dot)).map(({ node }) => node);
  // A write that no replica has any more was purged with its bucket.
  const acknowledged = writes.filter((write) => write.dot && (holders(write).length > 0 || known.length < copies.length));
  const statusOf = (write) => {
    if (acknowledged.includes(write)) return 'acknowledged';
    const hasMajority = holders(write).length > copies.length / 2;
    const hasFailed = writes.some(({ error, value }) => error?.problem?.outcome === 'unknown' && !error.problem.wasRefused && value === write.value);
    // A failed write has no dot, so one that a majority has may be another client's with the same text.
    if (hasFailed) return hasMajority ? 'unknown' : 'failed';
    return hasMajority ? 'majority' : 'unknown';
  };

  const missed = [...acknowledged, ...known.flatMap(writesOf)].filter(isMissed).map((write) => ({ status: statusOf(write), nodes: holders(write) }));
  return ['acknowledged', 'majority', 'unknown', 'failed'].flatMap((wanted) => missed.filter((write) => write.status === wanted))[0];
}
