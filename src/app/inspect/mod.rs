//! What operators see of an application's caches and actors. Any node can ask, whether or not it has their types.
//!
//! | file | concern |
//! | --- | --- |
//! | `survey` | the reports of all members, and the findings that follow from them |
//! | `actors` | the actors of one type, by its name |
//! | `actor_info` | what is known of one actor |
//! | `ids` | ids as operators type them |

mod actor_info;
mod actors;
mod ids;
mod survey;

pub(crate) use self::survey::{Audience, Survey, register};
pub use self::{
    actor_info::{ActorInfo, StoredState},
    actors::Actors,
};
