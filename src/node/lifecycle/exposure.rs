//! The credentials without which a node must not start. `node.insecure` skips this check, and has no other effect on them.

use crate::node::ConfigError;
use crate::platform::transport::address::is_loopback;

const SECRET: &str = "cluster.secret_file";
const TOKENS: &str = "node.access.tokens_file";
const ADVICE: &str = "`quorate credentials` creates the files. For a test, set node.insecure instead";

/// The addresses on which a node listens, and the credentials that it has.
#[derive(Default)]
pub(crate) struct Exposure<'a> {
    pub(crate) client: Option<&'a str>,
    pub(crate) redis: Option<&'a str>,
    pub(crate) admin: Option<&'a str>,
    pub(crate) peer: Option<&'a str>,
    pub(crate) has_secret: bool,
    pub(crate) has_tokens: bool,
    pub(crate) has_admin_token: bool,
}

impl Exposure<'_> {
    /// Checks that no other machine gets in without credentials, and that no process gets around the tokens.
    pub(crate) fn check(&self) -> Result<(), ConfigError> {
        const DATA: &str = "read, write and purge every bucket";
        const JOIN: &str = "join the cluster and get its data";
        for (listener, address, missing, risk) in [
            ("node.client_listen", self.client, (!self.has_tokens).then_some(TOKENS), DATA),
            ("node.redis_listen", self.redis, (!self.has_tokens).then_some(TOKENS), DATA),
            ("node.admin_listen", self.admin, self.missing_for_admin(), "administer the cluster"),
            ("node.peer_listen", self.peer, (!self.has_secret).then_some(SECRET), JOIN),
        ] {
            if let Some((address, missing)) = address.filter(|address| !is_loopback(address)).zip(missing) {
                let problem = format!(
                    "is required, because {listener} is {address}, which is not a loopback address: anyone who reaches it \
                     could {risk}. {ADVICE}"
                );
                return Err(ConfigError::new(missing, problem).conflicting_with(listener));
            }
        }

        if self.has_tokens && !self.has_secret {
            let problem = format!("is required with {TOKENS}, or any local process could {JOIN}. {ADVICE}");
            return Err(ConfigError::new(SECRET, problem).conflicting_with(TOKENS));
        }
        Ok(())
    }

    fn missing_for_admin(&self) -> Option<&'static str> {
        (!self.has_tokens && !self.has_admin_token).then_some("node.admin_token_file")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_listener_beyond_loopback_needs_its_credentials() {
        let (wide, local) = (Some("0.0.0.0:1"), Some("localhost:1"));
        let none = Exposure::default;
        let secret = || Exposure { has_secret: true, ..none() };
        let both = || Exposure { has_tokens: true, ..secret() };
        for (exposure, missing) in [
            (Exposure { client: local, redis: local, admin: local, peer: local, ..none() }, None),
            (Exposure { client: wide, redis: wide, admin: wide, peer: wide, ..both() }, None),
            (Exposure { client: wide, has_admin_token: true, ..secret() }, Some(TOKENS)),
            (Exposure { redis: wide, ..secret() }, Some(TOKENS)),
            (Exposure { admin: wide, ..secret() }, Some("node.admin_token_file")),
            (Exposure { admin: wide, peer: wide, has_admin_token: true, ..secret() }, None),
            (Exposure { peer: wide, ..none() }, Some(SECRET)),
            (Exposure { peer: local, has_tokens: true, ..none() }, Some(SECRET)),
        ] {
            assert_eq!(exposure.check().err().map(|error| error.entry), missing);
        }
    }
}
