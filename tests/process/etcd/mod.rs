//! Processes that a real etcd coordinates. `TEST_COORDINATION=etcd` runs the tests of the other modules in that mode too.

mod doctor;
mod moving;
mod outage;
