// Time that includes a sleep of the machine.
//
// The monotonic clock may stand still during a sleep, and the wall clock can be set back. A bound on an age therefore
// uses whichever has advanced more.

/** A reading of both clocks. */
export class Moment {
  readonly monotonic = performance.now();
  readonly wall = Date.now();

  since(earlier: Moment): number {
    return Math.max(this.monotonic - earlier.monotonic, this.wall - earlier.wall);
  }

  elapsedMs(): number {
    return new Moment().since(this);
  }
}
