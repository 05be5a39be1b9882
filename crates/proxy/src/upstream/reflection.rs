//! Reads an upstream's descriptors by server reflection, for the running proxy and for commands
//! such as `ferry init`. It tries v1 and then v1alpha, which have the same messages. See
//! <https://github.com/grpc/grpc/blob/master/doc/server-reflection.md>.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use ferry_base::{printable::printable, redact::without_values};
use ferry_layers::internal::lock;
use http::HeaderMap;
use prost::Message as _;
use tonic::Code;
use tonic_reflection::pb::v1::{
    ServerReflectionRequest, ServerReflectionResponse,
    server_reflection_request::MessageRequest as Question,
    server_reflection_response::MessageResponse as Answer,
};

use super::{RemoteClient, origin::Origin, releases::Candidate};

/// The few fields of a `FileDescriptorProto` that are needed to identify a file and follow its
/// imports. The others are skipped, since they can take a hundred times their size when decoded.
#[derive(prost::Message)]
struct FileHead {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(string, tag = "2")]
    package: String,
    #[prost(string, repeated, tag = "3")]
    dependency: Vec<String>,
    #[prost(string, tag = "12")]
    syntax: String,
}

const V1: &str = "/grpc.reflection.v1.ServerReflection/ServerReflectionInfo";
const V1_ALPHA: &str = "/grpc.reflection.v1alpha.ServerReflection/ServerReflectionInfo";
const TIMEOUT: Duration = Duration::from_secs(10);
/// The maximum number of rounds of requests. Each round fetches the imports that are still missing.
const MAX_ROUNDS: usize = 64;
/// The maximum total size of all files.
const MAX_BYTES: usize = 32 << 20;
/// The field number of `FileDescriptorSet.file`.
const FILE: u32 = 1;

/// Why an upstream's descriptors could not be read.
#[derive(Debug, thiserror::Error)]
#[error("server reflection failed: {}", printable(.0))]
pub struct ReflectionError(String);

impl From<tonic::Status> for ReflectionError {
    fn from(status: tonic::Status) -> Self {
        let remedy = match status.code() {
            Code::Unimplemented => "; enable reflection in the server, or use its .proto files",
            Code::Unauthenticated | Code::PermissionDenied => "; send credentials as a header",
            _ => "",
        };
        Self(format!("{:?}: {}{remedy}", status.code(), status.message()))
    }
}

impl RemoteClient {
    /// Returns the encoded descriptor set of all services that the upstream lists. The same files
    /// always give the same bytes.
    ///
    /// # Errors
    /// If the upstream cannot be reached, has no reflection, or describes no service.
    pub async fn reflect(&self, headers: &HeaderMap) -> Result<Arc<[u8]>, ReflectionError> {
        Ok(self.reflect_services(headers).await?.0)
    }

    /// Returns the encoded descriptor set of all services that the upstream lists, and the names of
    /// those services. The set's files may also describe unlisted services.
    ///
    /// # Errors
    /// If the upstream cannot be reached, has no reflection, or describes no service.
    pub async fn reflect_services(
        &self,
        headers: &HeaderMap,
    ) -> Result<(Arc<[u8]>, Vec<String>), ReflectionError> {
        let origin = self.candidates().first().map(Candidate::take_turn);
        self.reflect_at(origin, headers).await
    }

    /// Reads the descriptor set and the service names. Sends all requests on the connection of
    /// `origin` while it is usable, so that one replica answers them.
    pub(super) async fn reflect_at(
        &self,
        origin: Option<Origin>,
        headers: &HeaderMap,
    ) -> Result<(Arc<[u8]>, Vec<String>), ReflectionError> {
        let replica = Replica {
            client: self,
            origin,
        };
        let read = replica.reflect(headers).await;
        read.map_err(|ReflectionError(text)| ReflectionError(without_values(&text, headers)))
    }

    /// Returns whether the upstream's v1 reflection answers a request for `symbol` with a file of
    /// that symbol's package. The upstream need not list the symbol as a service.
    pub async fn describes(&self, symbol: &str, headers: &HeaderMap) -> bool {
        let replica = Replica {
            client: self,
            origin: None,
        };
        let question = Question::FileContainingSymbol(symbol.to_owned());
        let files = replica.files(V1, headers, question).await;
        // Check the package, since some servers answer every request with all of their files.
        let heads = files.iter().flatten();
        let mut heads = heads.filter_map(|file| FileHead::decode(&file[..]).ok());
        let package = symbol.rsplit_once('.').map_or("", |(package, _)| package);
        heads.any(|head| head.package == package)
    }

    /// Returns, for each open connection, whether descriptors have been requested on it.
    pub fn reflected_connections(&self) -> Vec<bool> {
        let connections = self.latest().connections().into_iter();
        connections
            .map(|(_, connection)| lock(&connection.reflected).is_some())
            .collect()
    }
}

/// The replica that the reflection requests are sent to.
struct Replica<'a> {
    client: &'a RemoteClient,
    /// The connection to use. With `None`, the client picks one for each request.
    origin: Option<Origin>,
}

impl Replica<'_> {
    async fn reflect(
        &self,
        headers: &HeaderMap,
    ) -> Result<(Arc<[u8]>, Vec<String>), ReflectionError> {
        let list = || Question::ListServices(String::new());
        let (path, listed) = match self.ask(V1, headers, list()).await {
            Err(status) if status.code() != Code::DeadlineExceeded => {
                let older = self.ask(V1_ALPHA, headers, list()).await;
                let is_absent = |older: &tonic::Status| older.code() == Code::Unimplemented;
                (
                    V1_ALPHA,
                    older.map_err(|it| if is_absent(&it) { status } else { it })?,
                )
            }
            listed => (V1, listed?),
        };
        let services = listed.into_iter().flat_map(|answer| match answer {
            Answer::ListServicesResponse(listed) => listed.service,
            _ => Vec::new(),
        });
        let services = services.filter(|it| !it.name.starts_with("grpc.reflection."));
        let services: Vec<_> = services.map(|it| it.name).collect();
        let mut questions: Vec<_> = services
            .iter()
            .cloned()
            .map(Question::FileContainingSymbol)
            .collect();
        let (mut files, mut asked) = (BTreeMap::new(), BTreeSet::new());
        let mut size = 0;
        for _ in 0..MAX_ROUNDS {
            if questions.is_empty() {
                break;
            }
            let mut imports = BTreeSet::new();
            // Make one call for each request, since tonic's server ends the call at the first
            // unknown name. Each answer may repeat all imports, so store it before asking again.
            for question in questions {
                for bytes in self.files(path, headers, question).await? {
                    let file = FileHead::decode(&bytes[..]);
                    let file = file.map_err(|error| ReflectionError(error.to_string()))?;
                    // grpc-go sends such a placeholder for an import that it cannot find.
                    if file.syntax.starts_with("<unknown") {
                        continue;
                    }
                    size += bytes.len();
                    size -= files.insert(file.name, bytes).map_or(0, |copy| copy.len());
                    imports.extend(file.dependency);
                }
                if size > MAX_BYTES {
                    return Err(ReflectionError(format!("more than {MAX_BYTES} bytes")));
                }
            }
            imports.retain(|name| !files.contains_key(name) && asked.insert(name.clone()));
            questions = imports.into_iter().map(Question::FileByFilename).collect();
        }
        if files.is_empty() {
            return Err(ReflectionError("the server describes no service".into()));
        }
        let mut set = Vec::new();
        for file in files.values() {
            prost::encoding::bytes::encode(FILE, file, &mut set);
        }
        Ok((set.into(), services))
    }

    /// Returns the encoded files that the server sends for `question`, which are none if it does
    /// not have that service or import.
    async fn files(
        &self,
        path: &str,
        headers: &HeaderMap,
        question: Question,
    ) -> Result<Vec<Vec<u8>>, tonic::Status> {
        let answers = match self.ask(path, headers, question).await {
            Err(status) if status.code() == Code::NotFound => Vec::new(),
            answers => answers?,
        };
        let files = answers.into_iter().flat_map(|answer| match answer {
            Answer::FileDescriptorResponse(found) => found.file_descriptor_proto,
            _ => Vec::new(),
        });
        Ok(files.collect())
    }

    async fn ask(
        &self,
        path: &str,
        headers: &HeaderMap,
        question: Question,
    ) -> Result<Vec<Answer>, tonic::Status> {
        let request = ServerReflectionRequest {
            host: String::new(),
            message_request: Some(question),
        };
        let replies = self.client.exchange_with(
            self.origin.as_ref(),
            path,
            headers.clone(),
            request.encode_to_vec().into(),
            TIMEOUT,
        );
        let replies = replies.await?.messages.into_iter();
        let replies = replies.filter_map(|reply| ServerReflectionResponse::decode(reply).ok());
        Ok(replies.filter_map(|it| it.message_response).collect())
    }
}
