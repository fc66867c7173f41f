//! TLS, access tokens, browser protection and terminal escaping, on real processes.

mod browsers;
mod certificates;
mod doctor;
mod expiry;
mod redis;
mod rights;
mod rollout;
mod site;
mod terminals;
