//! Reads a small file that an operator has uploaded to some of the voters.

use crate::{Dialer, VoterList};
use proto::v1::ReadFileRequest;
use proto::v1::files_client::FilesClient;
use std::time::Duration;
use tonic::Status;
use types::intent::ModelFile;

/// Asks one voter after the other. The error is that of the last.
pub async fn read(dialer: &Dialer, voters: &VoterList, file: ModelFile) -> Result<Vec<u8>, Status> {
    let mut result = Err(Status::unavailable("no voter is known"));
    for voter in voters.now().iter() {
        let read = async {
            let request = ReadFileRequest { file: Some(file.into()), from: 0, to: file.bytes };
            let mut chunks = FilesClient::new(dialer.channel(voter)).read(request).await?.into_inner();
            let mut bytes = Vec::new();
            while (bytes.len() as u64) < file.bytes {
                bytes
                    .extend(chunks.message().await?.ok_or_else(|| Status::data_loss("it ended early"))?.data);
            }
            Ok(bytes)
        };
        let too_late = |_| Err(Status::deadline_exceeded("the voter did not send it in time"));
        result = tokio::time::timeout(READ_MAX, read).await.unwrap_or_else(too_late);
        if result.is_ok() {
            break;
        }
    }
    result
}

const READ_MAX: Duration = Duration::from_secs(60);
