//! What only the program, the simulator and the tests need. Any release may change it.

pub use crate::{
    config::saved::saved_config,
    syntax::printable::{printable, shortened},
    util::plural::counted,
};

pub mod api {
    pub use crate::api::{Mirror, types::*};
}

pub mod limits {
    pub use crate::limits::*;
}

pub mod placement {
    pub use crate::core::placement::*;
}

pub mod registry {
    pub use crate::core::registry::*;
}

pub mod syntax {
    pub use crate::syntax::*;
}

pub mod world {
    pub use crate::world::*;
}

#[cfg(feature = "git")]
pub mod git {
    pub use crate::providers::{
        git::process::tools::{Input, Output, Process, Run, Running, Tools, Usage},
        programs::{Port, Stream, limit_supervisor},
    };
}
