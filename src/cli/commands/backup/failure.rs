//! The exit code and next step of each error of a backup.

use crate::cli::backup::BackupError;
use crate::cli::backup::archive::ArchiveError;
use crate::cli::support::output::{Exit, Failure};
use crate::kv::ErrorCode;

impl From<BackupError> for Failure {
    fn from(error: BackupError) -> Self {
        let (exit, next) = match &error {
            BackupError::Url(_) | BackupError::Name(_) => (Exit::Usage, "`quorate backup --help`"),
            BackupError::Store { location, .. } if location.starts_with("file:") => {
                (Exit::Failed, "check the directory's permissions and free space, then run the command again")
            }
            BackupError::Store { .. } => (
                Exit::Failed,
                "check the bucket, AWS_ENDPOINT_URL, AWS_REGION and the credentials, or on a slow link raise \
                 AWS_TIMEOUT; then run the command again",
            ),
            BackupError::Credentials { .. } => {
                (Exit::Failed, "correct or renew the AWS_ variables with the credentials, then run the command again")
            }
            BackupError::NoDirectory(_) => {
                (Exit::NotFound, "check the URL; `quorate backup create` makes the directory")
            }
            BackupError::NotFound(_) => (Exit::NotFound, "`quorate backup list URL`"),
            BackupError::Unfinished(_) => (Exit::NotFound, "run `quorate backup create` with this name again"),
            BackupError::Exists(_) => (Exit::Condition, "choose another --name, or use `quorate backup delete`"),
            BackupError::Abandoned(_) => (Exit::Failed, "run the command again"),
            BackupError::Manifest { .. } => {
                (Exit::Failed, "put the original back, or remove that backup with `quorate backup delete`")
            }
            BackupError::Missing { .. } | BackupError::Changed { .. } | BackupError::DamagedPart { .. } => (
                Exit::Failed,
                "choose another backup, or use the other members' copies with `quorate backup restore --without MEMBER`",
            ),
            BackupError::DamagedSnapshot { .. } => (Exit::Failed, "check that member's disk with `quorate doctor`"),
            BackupError::NoPart { .. } => (Exit::NotFound, "`quorate backup list URL` shows the absent members"),
            BackupError::TooFewParts(_) => {
                (Exit::Quorum, "choose another backup, or add --accept-data-loss to restore what the other parts have")
            }
            BackupError::Archive(error) => advice_for(error),
            BackupError::Cluster(error) => {
                let failure = Self::from_read_error(error);
                let next = match error.code {
                    ErrorCode::NotKnown | ErrorCode::NotServing => {
                        "check `quorate status`, then run the command again; it keeps the files that it has uploaded"
                    }
                    _ => return failure,
                };
                return Self { next: next.to_owned(), ..failure };
            }
            BackupError::Local(_) => {
                (Exit::Failed, "check that disk's free space and permissions, then run the command again")
            }
        };
        Self::new(exit, error.to_string(), next)
    }
}

impl From<ArchiveError> for Failure {
    fn from(error: ArchiveError) -> Self {
        BackupError::Archive(error).into()
    }
}

const fn advice_for(error: &ArchiveError) -> (Exit, &'static str) {
    match error {
        ArchiveError::NoPoint(_) | ArchiveError::NoChain(_) | ArchiveError::TooEarly { .. } => {
            (Exit::NotFound, "`quorate backup list URL` shows the periods that can be restored")
        }
        ArchiveError::Gap { .. } => (Exit::NotFound, "add --accept-gap to use that point"),
        ArchiveError::UncheckedTransactions => (
            Exit::Condition,
            "add --accept-partial-transactions, which is safe if no transaction ran at that time, or restore a backup",
        ),
        ArchiveError::SeveralClusters(_) | ArchiveError::RepeatedTime(_) => (Exit::Usage, "choose one with --chain"),
        ArchiveError::Missing(_) | ArchiveError::Damaged { .. } => {
            (Exit::Failed, "put the original back, or choose an earlier time or another --chain")
        }
        ArchiveError::Interrupted { .. } => {
            (Exit::Usage, "use the first time for the state before that, or a time after the second")
        }
        ArchiveError::NewerFormat(_) => (Exit::Failed, "use the release that the follower runs"),
        ArchiveError::OtherPrefix(_) => (Exit::Usage, "use one URL for each prefix"),
        ArchiveError::Omitted(_) => (Exit::Failed, "protect those keys with `quorate backup create`"),
        ArchiveError::NoCoverage => (Exit::Failed, "check that --endpoint is a node's client address"),
        ArchiveError::ClockSkew(_) => (Exit::Failed, "correct the clock"),
    }
}
