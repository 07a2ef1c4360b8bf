//! Lists whose pages share runs of git: the files of a diff, the matches of a search, the lines of a blame, and the log.
//!
//! ```text
//!   git --> Items --> a run: one response in the pack cache --> Page --> client
//!                     ^--------- "extend it to item N" ---------'
//! ```
//!
//! A *run* holds consecutive items as JSON, and its key is the list's name and the number of its first item. A page reads any run
//! that has its items or will soon, and otherwise starts one. So a URL needs no state, and works at every node.
//!
//! Between two pages git may stay alive, blocked by its pipe. When it is stopped, the items so far remain in the cache.
//!
//! | file | concern |
//! | --- | --- |
//! | `list` | what a route implements, and the encoding of items (pure) |
//! | `run` | writing a run, and pausing git |
//! | `page` | finding a run, and reading a page from it |

mod list;
mod page;
mod run;

pub(super) use self::{
    list::{Item, Items, List, Plan},
    page::{Page, continues},
};
