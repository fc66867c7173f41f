//! The limits on a script's work and memory.
//!
//! Work is counted in steps, so that a script passes or fails alike on every node. But one instruction can compare a long
//! string, which Lua does not report, so CPU time is limited too. The meter alone runs the garbage collector, so no string is
//! larger than the largest growth of the heap between two checks. The larger that is, the more an instruction costs,
//! and the more often the meter reads the clock.
//!
//! An exceeded limit is final: the sandbox's `pcall` raises it again.

use std::cell::{Cell, OnceCell};
use std::rc::Rc;
use std::time::Duration;

use mlua::{HookTriggers, Lua, LuaOptions, StdLib, Value, VmState};

use super::lua_error::{message_of, root_cause};
use crate::datatypes::redis::budget::Budget;
use crate::datatypes::redis::error::{CommandError, Outcome};
use crate::datatypes::redis::limits::BYTES_PER_STEP;
use crate::datatypes::redis::reply::Reply;
use crate::datatypes::redis::slot::Slot;

/// Maximum size of the Lua heap.
const MAX_MEMORY_BYTES: usize = 64 << 20;
const INSTRUCTIONS_PER_CHECK: u32 = 50;
/// Size of the largest object that adds one step to each instruction, and the most that it adds.
const BYTES_PER_EXTRA_STEP: usize = 256;
const MAX_EXTRA_STEPS: usize = 15;
/// Size of the largest object from which each check of the instructions also reads the clock.
const LARGE_OBJECT_BYTES: usize = 64 << 10;
/// Growth of the heap that triggers a collection.
const GARBAGE_BYTES: usize = 4 << 20;
/// Number of steps that a call from Lua into Rust takes.
pub(super) const STEPS_PER_CALL: usize = 20;
/// Number of steps that raising and catching an error takes.
const STEPS_PER_ERROR: usize = 200;

const STEPS_PER_TIME_CHECK: usize = 1000;

fn thread_time() -> Duration {
    rustix::time::clock_gettime(rustix::time::ClockId::ThreadCPUTime).try_into().unwrap_or_default()
}

/// Creates a Lua state with limited memory, whose garbage collector runs only on request.
pub(super) fn new_state(libraries: StdLib) -> mlua::Result<Lua> {
    let lua = Lua::new_with(libraries, LuaOptions::default())?;
    lua.gc_stop();
    lua.set_memory_limit(MAX_MEMORY_BYTES)?;
    Ok(lua)
}

pub(super) struct Meter {
    budget: Cell<Budget>,
    exceeded: OnceCell<CommandError>,
    /// The size of the heap at the last check, and after the last collection.
    heap_bytes: Cell<usize>,
    live_bytes: Cell<usize>,
    /// An upper bound on the size of any string or table.
    largest_bytes: Cell<usize>,
    /// The thread's CPU time at the start of the script, and the steps since it was last read.
    started: Cell<Duration>,
    untimed_steps: Cell<usize>,
}

impl Meter {
    pub(super) const fn new() -> Self {
        Self {
            budget: Cell::new(Budget::FULL),
            exceeded: OnceCell::new(),
            heap_bytes: Cell::new(0),
            live_bytes: Cell::new(0),
            largest_bytes: Cell::new(0),
            started: Cell::new(Duration::ZERO),
            untimed_steps: Cell::new(0),
        }
    }

    /// Begins a script, which can reach no object of an earlier one.
    pub(super) fn begin(&self, budget: Budget) {
        self.budget.set(budget);
        self.started.set(thread_time());
        self.largest_bytes.set(0);
    }

    fn time_used(&self) -> Duration {
        thread_time().saturating_sub(self.started.get())
    }

    fn check_time(&self) -> mlua::Result<()> {
        self.untimed_steps.set(0);
        if self.time_used() > self.budget.get().time { Err(self.abort(CommandError::ScriptTime)) } else { Ok(()) }
    }

    /// Starts counting instructions.
    pub(super) fn start(self: &Rc<Self>, lua: &Lua) -> mlua::Result<()> {
        self.heap_bytes.set(lua.used_memory());
        let meter = Rc::clone(self);
        lua.set_hook(HookTriggers::new().every_nth_instruction(INSTRUCTIONS_PER_CHECK), move |lua, _| {
            meter.check_heap(lua)?;
            if meter.largest_bytes.get() >= LARGE_OBJECT_BYTES {
                meter.check_time()?;
            }
            let weight = 1 + MAX_EXTRA_STEPS.min(meter.largest_bytes.get() / BYTES_PER_EXTRA_STEP);
            meter.spend_allowance(weight * INSTRUCTIONS_PER_CHECK as usize).map(|()| VmState::Continue)
        })
    }

    /// Returns the remaining budget, or the limit that the script exceeded.
    pub(super) fn finish(&self) -> Outcome<Budget> {
        let mut budget = self.budget.get();
        budget.time = budget.time.saturating_sub(self.time_used());
        self.exceeded.get().map_or(Ok(budget), |limit| Err(limit.clone()))
    }

    pub(super) fn steps_left(&self) -> u64 {
        self.budget.get().steps()
    }

    pub(super) fn spend(&self, steps: usize) -> mlua::Result<()> {
        self.charge(steps, Budget::spend)
    }

    /// See [`Budget::spend_allowance`].
    pub(super) fn spend_allowance(&self, steps: usize) -> mlua::Result<()> {
        self.charge(steps, Budget::spend_allowance)
    }

    fn charge(&self, steps: usize, pay: impl FnOnce(&mut Budget, usize) -> Outcome<()>) -> mlua::Result<()> {
        let mut budget = self.budget.get();
        if self.exceeded.get().is_some() || pay(&mut budget, steps).is_err() {
            return Err(self.abort(CommandError::TooManySteps));
        }
        self.budget.set(budget);
        self.untimed_steps.set(self.untimed_steps.get() + steps);
        if self.untimed_steps.get() >= STEPS_PER_TIME_CHECK { self.check_time() } else { Ok(()) }
    }

    /// Records that the script exceeded a limit, and returns the error that unwinds it.
    pub(super) fn abort(&self, limit: CommandError) -> mlua::Error {
        mlua::Error::runtime(self.exceeded.get_or_init(|| limit))
    }

    fn check_heap(&self, lua: &Lua) -> mlua::Result<()> {
        let heap = lua.used_memory();
        let growth = heap.saturating_sub(self.heap_bytes.replace(heap));
        self.note_object(growth);
        self.spend_allowance(growth / BYTES_PER_STEP)?;
        if heap > self.live_bytes.get() + GARBAGE_BYTES {
            self.spend_allowance(heap / BYTES_PER_STEP)?;
            lua.gc_collect()?;
            lua.gc_stop();
            self.heap_bytes.set(lua.used_memory());
            self.live_bytes.set(lua.used_memory());
        }
        Ok(())
    }

    pub(super) fn note_object(&self, bytes: usize) {
        self.largest_bytes.set(self.largest_bytes.get().max(bytes));
    }

    /// Runs `create`, which notes the size of each object itself, so that they do not count as one large object.
    pub(super) fn allocate<T>(&self, lua: &Lua, create: impl FnOnce() -> mlua::Result<T>) -> mlua::Result<T> {
        self.check_heap(lua)?;
        let value = create()?;
        self.heap_bytes.set(lua.used_memory());
        Ok(value)
    }

    /// Runs a command on the script's steps, and returns its reply or error reply.
    pub(super) fn lend(&self, slot: &mut Slot<'_>, run: impl FnOnce(&mut Slot<'_>) -> Outcome) -> mlua::Result<Reply> {
        self.spend_allowance(STEPS_PER_CALL)?;
        slot.budget = self.budget.get();
        let outcome = run(slot);
        let spent = self.budget.replace(slot.budget).steps() - slot.budget.steps();
        self.untimed_steps.set(self.untimed_steps.get() + spent as usize);
        outcome.or_else(|error| if error.aborts_program() { Err(self.abort(error)) } else { Ok(error.into()) })
    }

    /// Records a failed allocation, if that is the cause of `error`.
    pub(super) fn observe(&self, error: &mlua::Error) {
        if matches!(root_cause(error), mlua::Error::MemoryError(_)) {
            self.abort(CommandError::ScriptMemory);
        }
    }

    /// Like [`Meter::observe`], for an error that Lua raised. It has only its text to tell it from others.
    pub(super) fn observe_message(&self, message: &[u8]) {
        if message == b"not enough memory" {
            self.abort(CommandError::ScriptMemory);
        }
    }

    /// Returns the value that `pcall` gives to the script for an error, or fails if a limit is exceeded.
    pub(super) fn catch(&self, lua: &Lua, raised: Value) -> mlua::Result<Value> {
        match &raised {
            Value::Error(error) => self.observe(error),
            Value::String(message) => self.observe_message(&message.as_bytes()),
            _ => {}
        }
        self.spend(STEPS_PER_ERROR)?;
        match raised {
            Value::Error(error) => lua.create_string(message_of(&error)).map(Value::String),
            other => Ok(other),
        }
    }
}
