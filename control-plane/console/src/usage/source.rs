//! The client of the admin call `ReadUsage`.

use std::time::Duration;
use tonic::{Code, Status};
use undb_proto::v1::admin_client::AdminClient;
use undb_proto::v1::{self, ErrorCode};
use undb_runtime::rpc::{self, AuthChannel};
use undb_runtime::{Bearer, Credentials, RuntimeError, Tls, Tokens};
use undb_sdk::{Error, Options};

pub(super) struct Source {
    /// The endpoint that answered last comes first.
    endpoints: Vec<(String, AuthChannel)>,
    timeout: Duration,
}

impl Source {
    pub fn new(options: &Options) -> Result<Self, RuntimeError> {
        let bearer = match &options.token_file {
            Some(file) => Bearer::from(Some(Tokens::open(file)?)),
            None => Bearer::new(options.token.as_deref())?,
        };
        let credentials = Credentials::new(bearer, options.tls.clone().map(Tls::open).transpose()?);
        let connect =
            |address: &String| Ok((address.clone(), rpc::auth_channel(address, credentials.clone())?));
        let endpoints = options.endpoints.iter().map(connect).collect::<Result<_, RuntimeError>>()?;
        Ok(Self { endpoints, timeout: options.timeouts.admin })
    }

    /// Asks each endpoint at most once.
    pub async fn read(&mut self, heat_tables: u32) -> Result<v1::ReadUsageResponse, Error> {
        let mut cause = "no endpoint is given".to_owned();
        for _ in 0..self.endpoints.len() {
            let mut client = AdminClient::new(self.endpoints[0].1.clone())
                .max_decoding_message_size(rpc::MESSAGE_BYTES_MAX);
            let call = client.read_usage(v1::ReadUsageRequest { heat_tables });
            cause = match tokio::time::timeout(self.timeout, call).await {
                Ok(Ok(response)) => return checked(response.into_inner()),
                Ok(Err(status)) => refusal(&status).map_or_else(|| Ok(status.message().to_owned()), Err)?,
                Err(_) => format!("cluster control did not answer within {:?}", self.timeout),
            };
            self.endpoints.rotate_left(1);
        }
        Err(Error::Unreachable {
            addresses: self.endpoints.iter().map(|(address, _)| address.clone()).collect(),
            cause,
        })
    }
}

fn checked(mut response: v1::ReadUsageResponse) -> Result<v1::ReadUsageResponse, Error> {
    let Some(error) = response.error.take() else { return Ok(response) };
    let (code, message) = (error.code(), error.message);
    Err(match code.kind() {
        undb_sdk::Kind::Reject => Error::Rejected { code, message },
        _ => Error::Unavailable { code, message },
    })
}

/// Returns the error for a status that another endpoint would return too.
fn refusal(status: &Status) -> Option<Error> {
    let (code, message) = match status.code() {
        Code::Unauthenticated => (ErrorCode::Unauthenticated, status.message()),
        Code::PermissionDenied => (ErrorCode::PermissionDenied, status.message()),
        Code::Unimplemented => (
            ErrorCode::NotSupported,
            "the endpoint does not report usage: it is not an access server, or it runs an older version",
        ),
        _ => return None,
    };
    Some(Error::Rejected { code, message: message.into() })
}
