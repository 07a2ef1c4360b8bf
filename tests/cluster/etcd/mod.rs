//! Clusters that a real etcd coordinates. `TEST_COORDINATION=etcd` runs the tests of the other modules in that mode too.
//!
//! | file | what it shows |
//! | --- | --- |
//! | `layout` | what other programs read in etcd, and the effects of what they write |
//! | `trouble` | etcd that is down, forgets, compacts, is full, loses its leader, or refuses access |
//! | `scale` | tens of thousands of registrations |

mod layout;
mod proxy;
mod scale;
mod trouble;
