//! TLS, access tokens, browser protection and terminal escaping, on real processes.

mod browsers;
mod certificates;
mod credentials;
mod doctor;
mod expiry;
mod leaks;
mod network;
mod redis;
mod rights;
mod rollout;
mod site;
mod terminals;
