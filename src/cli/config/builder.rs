//! Applies server settings to a node builder.

use std::path::Path;

use super::{ResolvedSettings, Settings, SettingsError};
use crate::node::{Builder, ListenerConfig};

impl Builder {
    /// Reads a server configuration file. It replaces earlier settings, and later builder calls override it.
    ///
    /// Unlike `quorate server`, the node opens an HTTP listener only if the file sets its address, ignores environment
    /// variables, and leaves logging to the application. Requires the `cli` feature.
    pub fn config_file(self, path: impl AsRef<Path>) -> Result<Self, SettingsError> {
        let resolved = Settings::load(Some(path.as_ref()), [], &[])?.resolve()?;
        let is_set = |key| resolved.settings.origins.given(key).is_some();
        let mut builder = resolved.apply(self);
        builder.http.client.take_if(|_| !is_set("node.client_listen"));
        builder.http.admin.take_if(|_| !is_set("node.admin_listen"));
        builder.fixed_peer_address = is_set("node.advertise");
        builder.fixed_client_address = is_set("node.advertise") || is_set("node.advertise_client");
        Ok(builder)
    }
}

impl ResolvedSettings {
    /// Configures `builder` to start a server with these settings.
    pub(in crate::cli) fn apply(&self, builder: Builder) -> Builder {
        let settings = &self.settings;
        let mut builder = builder
            .config(settings.config.clone())
            .options(settings.options.clone())
            .peer_listen(&settings.peer_listen)
            .insecure(settings.insecure);
        builder.fixed_peer_address = true;
        builder.fixed_client_address = true;
        builder.fixed_partitions = settings.origins.given("cluster.partitions").is_some();
        builder.http = ListenerConfig {
            client: Some(settings.client_listen.clone()),
            admin: Some(settings.admin_listen.clone()),
            admin_token: self.admin_token.clone(),
            requests: settings.requests,
            connections: settings.serve,
            insecure: settings.insecure,
        };
        if cfg!(feature = "rocksdb") {
            builder = builder.data_dir(&settings.data_dir);
        }
        settings.snapshots_dir.iter().fold(builder, Builder::snapshots_dir)
    }
}
