//! An upload and a prune on one object store, which has no locks and no clock (I-BACKUP). The store has one object that
//! no backup needs, and the upload needs its checksum. Either process may stall anywhere, which includes being killed,
//! and the upload may be taken for abandoned at any time.
//!
//! A backup that was reported as complete must have its file.
//!
//! The model fails without each step of the table in `docs/internals/backups.md`, or with reads in the other order.

use super::explore::{Model, assert_finds_bug, assert_safe};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Bug {
    None,
    /// The upload writes no unfinished manifest.
    Unannounced,
    /// The upload ignores the prune's list.
    IgnoresList,
    /// The upload lists the files before it reads the prune's list.
    ListsFilesFirst,
    /// A file that is uploaded again gets the name of the old object.
    ReusesName,
    /// The upload does not check that its unfinished manifest outlasted the writing of the complete one.
    NoFinalCheck,
    /// The prune does not read the manifests again after it has written its list.
    ReadsOnce,
    /// The prune reads the complete manifests before the unfinished ones.
    CompleteFirst,
}

#[derive(Clone, Copy, Debug)]
enum Step {
    Announce,
    ReadList,
    FindFiles,
    Upload,
    Publish,
    CheckAnnouncement,
    Retract,

    ListFiles,
    ReadUnfinished,
    ReadComplete,
    WriteList,
    DeleteFiles,
    DeleteList,

    Abandon,
}

/// A set of objects: the old one, and the one that the upload may add.
type Objects = [bool; 2];

#[derive(Clone, Hash, Default)]
struct State {
    files: Objects,
    list: Objects,
    unfinished: bool,
    complete: bool,
    is_abandoned: bool,
    /// The numbers of steps that the upload and the prune have made.
    uploaded: usize,
    pruned: usize,
    seen_list: Objects,
    seen_files: Objects,
    unused: Objects,
}

struct Repository(Bug);

impl Repository {
    fn upload(&self) -> Vec<Step> {
        use Step::{Announce, CheckAnnouncement, FindFiles, Publish, ReadList, Retract, Upload};
        match self.0 {
            Bug::Unannounced => vec![ReadList, FindFiles, Upload, Publish],
            Bug::IgnoresList => vec![Announce, FindFiles, Upload, Publish, CheckAnnouncement, Retract],
            Bug::ListsFilesFirst => vec![Announce, FindFiles, ReadList, Upload, Publish, CheckAnnouncement, Retract],
            Bug::NoFinalCheck => vec![Announce, ReadList, FindFiles, Upload, Publish, Retract],
            _ => vec![Announce, ReadList, FindFiles, Upload, Publish, CheckAnnouncement, Retract],
        }
    }

    fn prune(&self) -> Vec<Step> {
        use Step::{DeleteFiles, DeleteList, ListFiles, ReadComplete, ReadUnfinished, WriteList};
        let read =
            if self.0 == Bug::CompleteFirst { [ReadComplete, ReadUnfinished] } else { [ReadUnfinished, ReadComplete] };
        let again = if self.0 == Bug::ReadsOnce { &[][..] } else { &read };
        [&[ListFiles][..], &read, &[WriteList], again, &[DeleteFiles, DeleteList]].concat()
    }
}

impl Model for Repository {
    type State = State;
    type Action = Step;

    fn start(&self) -> State {
        State { files: [true, false], ..State::default() }
    }

    fn actions(&self, state: &State) -> Vec<Step> {
        let abandon = (state.unfinished && !state.is_abandoned).then_some(Step::Abandon);
        [self.upload().get(state.uploaded).copied(), self.prune().get(state.pruned).copied(), abandon]
            .into_iter()
            .flatten()
            .collect()
    }

    fn step(&self, state: &State, step: &Step) -> State {
        let mut next = state.clone();
        match step {
            Step::Announce => next.unfinished = true,
            Step::ReadList => next.seen_list = state.list,
            Step::FindFiles => next.seen_files = state.files,
            Step::Upload if state.seen_files[0] && !state.seen_list[0] => {}
            Step::Upload => next.files[usize::from(self.0 != Bug::ReusesName)] = true,
            Step::Publish => next.complete = true,
            Step::CheckAnnouncement => next.complete = state.unfinished,
            Step::Retract => next.unfinished = false,
            Step::ListFiles => next.unused = state.files,
            Step::ReadUnfinished => next.unused = state.unused.map(|unused| unused && !state.unfinished),
            Step::ReadComplete => next.unused = state.unused.map(|unused| unused && !state.complete),
            Step::WriteList => next.list = state.unused,
            Step::DeleteFiles => next.files = [0, 1].map(|object| state.files[object] && !state.unused[object]),
            Step::DeleteList => next.list = [false; 2],
            Step::Abandon => (next.unfinished, next.is_abandoned) = (false, true),
        }
        match *step as u8 {
            index if index <= Step::Retract as u8 => next.uploaded += 1,
            index if index <= Step::DeleteList as u8 => next.pruned += 1,
            _ => {}
        }
        next
    }

    fn violation(&self, state: &State) -> Option<String> {
        let is_finished = state.uploaded == self.upload().len();
        if is_finished && !state.complete && !state.is_abandoned {
            return Some("a prune made an upload fail".into());
        }
        (is_finished && state.complete && state.files == [false; 2]).then(|| "a complete backup lacks its file".into())
    }
}

#[test]
fn prune_leaves_the_files_of_running_and_complete_backups() {
    assert!(assert_safe("prune", &Repository(Bug::None)) > 100);
}

#[test]
fn each_rule_of_uploads_and_prunes_is_needed() {
    use Bug::{CompleteFirst, IgnoresList, ListsFilesFirst, NoFinalCheck, ReadsOnce, ReusesName, Unannounced};
    for bug in [Unannounced, IgnoresList, ListsFilesFirst, ReusesName, NoFinalCheck, ReadsOnce, CompleteFirst] {
        assert_finds_bug(&format!("prune, {bug:?}"), &Repository(bug));
    }
}
