//! The options that control how large files are split into blocks.

use clap::Args;
use datad_gossip::providers::files::BlockConfig;
use serde::{Deserialize, Serialize};

use super::failure::Failure;

#[derive(Args, Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct BlockOptions {
    /// Size from which files of web servers and S3 are spread over the cluster in blocks. 0 keeps all files whole
    /// [default: 256MiB]
    #[arg(long, env = "DATAD_BLOCK_THRESHOLD_BYTES", value_name = "SIZE")]
    block_threshold_bytes: Option<u64>,
    /// Size of those blocks, at least 1MiB [default: 32MiB]
    #[arg(long, env = "DATAD_BLOCK_BYTES", value_name = "SIZE")]
    block_bytes: Option<u64>,
}

impl BlockOptions {
    /// Validates the options, and fills in the defaults.
    pub(crate) fn config(&self) -> Result<BlockConfig, Failure> {
        let mut config = BlockConfig::default();
        let min = BlockConfig::BLOCK_BYTES_MIN;
        config.threshold_bytes = self.block_threshold_bytes.or(config.threshold_bytes).filter(|bytes| *bytes > 0);
        config.block_bytes = self.block_bytes.unwrap_or(config.block_bytes);
        config.adaptive = self.block_threshold_bytes.is_none() && self.block_bytes.is_none();
        if config.block_bytes < min {
            return Err(Failure::Usage(format!("--block-bytes is {}, but must be at least {min}", config.block_bytes)));
        }
        Ok(config)
    }
}
