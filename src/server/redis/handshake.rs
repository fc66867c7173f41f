//! Commands that change the state of the connection.

use bytes::Bytes;

use super::clients::Details;
use super::failure::Failure;
use super::info::REDIS_VERSION;
use super::session::{Session, keyword};
use crate::datatypes::redis::{CommandError, Protocol, Reply, parse_integer};
use crate::protocol::quorum::{Level, LevelError};

impl Session<'_> {
    /// Runs `HELLO [version [AUTH username password] [SETNAME name]]`.
    pub(super) fn hello(&mut self, args: &[Bytes]) -> Result<Reply, Failure> {
        let protocol = match args.first().map(|version| parse_integer(version)) {
            None => self.protocol,
            Some(Some(2)) => Protocol::Resp2,
            Some(Some(3)) => Protocol::Resp3,
            Some(Some(_)) => return Err(Failure::ProtocolVersion),
            Some(None) => return Err(Failure::invalid("Protocol version is not an integer or out of range")),
        };

        let mut options = args.get(1..).unwrap_or_default();
        let mut name = None;
        while let [option, rest @ ..] = options {
            options = match (keyword(option).as_str(), rest) {
                ("auth", [_, _, after @ ..]) => self.auth(&rest[..2]).map(|_| after)?,
                ("setname", [given, after @ ..]) => {
                    name = Some(given);
                    after
                }
                _ => return Err(Failure::invalid("Syntax error in HELLO option")),
            };
        }

        self.caller("hello", self.bucket())?;
        name.map(|name| self.set_name(name)).transpose()?;
        self.protocol = protocol;
        Ok(Reply::fields([
            ("server", Reply::bulk("redis")),
            ("version", Reply::bulk(REDIS_VERSION)),
            ("proto", Reply::Integer(protocol.version())),
            ("id", Reply::Integer(self.client.id)),
            ("mode", Reply::bulk("standalone")),
            ("role", Reply::bulk("master")),
            ("modules", Reply::Array(Vec::new())),
        ]))
    }

    pub(super) async fn select(&mut self, number: &[u8]) -> Result<Reply, Failure> {
        let number = usize::try_from(parse_integer(number).ok_or(CommandError::NotAnInteger)?).ok();
        let number = number.filter(|number| *number < self.server.buckets.len());
        let number = number.ok_or(Failure::invalid("DB index is out of range"))?;
        self.track_database(number).await?;
        self.selected = number;
        Ok(Reply::OK)
    }

    /// Runs `CONSISTENCY [READ level] [WRITE level]`. Without arguments it returns the connection's levels.
    pub(super) fn consistency(&mut self, args: &[Bytes]) -> Result<Reply, Failure> {
        let mut levels = self.levels;
        if args.is_empty() {
            let text = |level: Option<Level>| level.map_or_else(|| "default".to_owned(), |level| level.to_string());
            let fields = [("read", levels.read), ("write", levels.write)];
            return Ok(Reply::fields(fields.map(|(name, level)| (name, Reply::bulk(text(level))))));
        }
        let invalid = |error: LevelError| Failure::Refused(error.to_string());
        for option in args.chunks(2) {
            let [name, level] = option else { return Err(Failure::SYNTAX) };
            let level = Some(keyword(level)).filter(|level| level != "default");
            match (keyword(name).as_str(), level.map(|level| level.parse()).transpose().map_err(invalid)?) {
                ("read", Some(Level::Any)) => return Err(invalid(LevelError::AnyReads)),
                ("read", level) => levels.read = level,
                ("write", level) => levels.write = level,
                _ => return Err(Failure::SYNTAX),
            }
        }
        self.levels = levels;
        Ok(Reply::OK)
    }

    pub(super) fn reset(&mut self) -> Reply {
        *self = Self::new(self.server, self.client);
        *self.client.details() = Details::default();
        self.client.mailbox.clear();
        Reply::status("RESET")
    }

    pub(super) const fn quit(&mut self) -> Reply {
        self.has_quit = true;
        Reply::OK
    }
}
