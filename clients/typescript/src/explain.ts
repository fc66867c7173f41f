// The report that a node adds to a response for `explain: true`. Times are in microseconds since the request began.

/** One replica's part in a request. */
export interface ExplainedReplica {
  readonly node: string;
  readonly zone: string;
  readonly region: string | undefined;
  /** `owner`, `joining` or `fallback`. */
  readonly role: string;
  /** `undefined` if the replica was not contacted. */
  readonly sentUs: number | undefined;
  readonly answeredUs: number | undefined;
  /** The replica's response, such as `value`, `acked` or `timeout`. */
  readonly result: string | undefined;
  /** The version IDs of the replica's siblings, if it reported them. */
  readonly dots: string[];
  /** Replicas that agree have equal digests. */
  readonly digest: string | undefined;
  /** Whether the replica was contacted because another was slow. */
  readonly hedged: boolean;
  /** Whether the response counted towards the quorum. */
  readonly counted: boolean;
  /** The cause, if the node is degraded. */
  readonly degraded: string | undefined;
}

/** A call to another node, or a wait on the coordinator. */
export interface ExplainedStep {
  readonly step: string;
  readonly node: string;
  readonly beganUs: number;
  /** `undefined` if the request did not wait for the step to end. */
  readonly endedUs: number | undefined;
}

/** The replicas that a request contacted, and how it spent its time. */
export interface Explain {
  readonly replicas: ExplainedReplica[];
  /** `undefined` if no quorum decision was reached. */
  readonly decidedUs: number | undefined;
  /** The nodes that were sent a read repair. */
  readonly repaired: string[];
  /** The nodes for which a hint was stored. */
  readonly hinted: string[];
  /** The nodes that had not responded by the decision. */
  readonly late: string[];
  /** Whether all owners were queried to meet a session's floor. */
  readonly widened: boolean;
  /** The trace ID, as in the nodes' logs. */
  readonly trace: string | undefined;
  readonly steps: ExplainedStep[];
}

/** Renames `sent_us` to `sentUs` and so on, and omits nulls. */
function fromWire<V>(fields: object): V {
  const entries: [string, unknown][] = Object.entries(fields).filter(([, value]) => value !== null);
  return Object.fromEntries(entries.map(([name, value]) => [name.replace(/_us$/, 'Us'), value])) as V;
}

/** Returns `undefined` for a missing or malformed report, which must not change the outcome of its request. */
export function decodeExplain(report: unknown): Explain | undefined {
  if (!report) return undefined;
  try {
    const { replicas, steps = [], widened = false, ...rest } = fromWire<Explain>(report);
    return {
      ...rest,
      widened,
      replicas: replicas.map(fromWire<ExplainedReplica>),
      steps: steps.map(fromWire<ExplainedStep>),
    };
  } catch {
    return undefined;
  }
}
