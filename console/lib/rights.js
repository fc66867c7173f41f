// What the token may do, so that the pages offer nothing that the node would refuse.

/** Returns the bucket names and prefixes, such as `eu.*`, on which one of these grants gives the right. */
export const patternsOf = (grants, right) => grants.flatMap((grant) => (grant.startsWith(`${right}:`) ? grant.slice(right.length + 1) : []));

/** Returns a test of a right: `monitor`, `admin`, or `read`, `write` or `manage` on a bucket, or without one on any. */
export const rightsOf = (grants) => (right, bucket) => {
  const covers = (pattern) => !bucket || pattern === bucket || (pattern.endsWith('*') && bucket.startsWith(pattern.slice(0, -1)));
  return grants.includes(right) || (right === 'monitor' && grants.includes('admin')) || patternsOf(grants, right).some(covers);
};

/** Any right on a bucket shows its name, settings and requests. */
export const canSee = (can, bucket) => ['read', 'write', 'manage'].some((right) => can(right, bucket));
