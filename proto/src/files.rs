//! The files of model versions on the wire.

use crate::bad::{BadMessage, parse, required};
use crate::v1;
use std::ops::Range;
use types::intent::ModelFile;

impl From<ModelFile> for v1::FileId {
    fn from(ModelFile { bytes, digest }: ModelFile) -> Self {
        Self { digest: digest.to_string(), bytes }
    }
}

/// The field `file` of a request.
pub fn file(id: Option<v1::FileId>) -> Result<ModelFile, BadMessage> {
    let v1::FileId { digest, bytes } = required("file", id)?;
    Ok(ModelFile { bytes, digest: parse("file.digest", &digest)? })
}

impl v1::ReadFileRequest {
    pub fn parsed(self) -> Result<(ModelFile, Range<u64>), BadMessage> {
        let file = file(self.file)?;
        if self.from >= self.to || self.to > file.bytes {
            return Err(BadMessage::malformed("to", "must be after `from`, and within the file"));
        }
        Ok((file, self.from..self.to))
    }
}
