//! A consumer mirrors a bucket over HTTP while server processes are killed, wiped, added and removed.
