//! Clients that retry nothing and cost little: every refusal is seen, and thousands fit into a process.

use super::PATIENCE;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use undb_proto::v1::{
    self, access_client::AccessClient, router_client::RouterClient, tickets_client::TicketsClient,
};
use undb_runtime::{Bearer, rpc};

/// Its tenant and its table have its name.
#[derive(Clone)]
pub(super) struct User {
    pub name: String,
    pub token: String,
}

fn words(error: impl std::fmt::Display) -> String {
    error.to_string()
}

fn checked(error: Option<v1::Error>) -> Result<(), String> {
    error.map_or(Ok(()), |error| Err(error.message))
}

fn channel(address: &str, token: &str) -> Result<rpc::AuthChannel, String> {
    rpc::auth_channel(address, undb_runtime::Credentials::from(Bearer::new(Some(token)).map_err(words)?))
        .map_err(words)
}

/// Over a new connection, as the SDK does.
pub(super) async fn discover(access: &str, user: &User) -> Result<v1::DiscoverResponse, String> {
    let mut client = AccessClient::new(channel(access, &user.token)?);
    let answer = client.discover(v1::DiscoverRequest::default()).await.map_err(words)?.into_inner();
    checked(answer.error.clone()).map(|()| answer)
}

/// Of a GET of the user's one key.
pub(super) async fn http_status(proxy: &str, user: &User) -> Result<String, String> {
    let User { name, token } = user;
    let request = format!(
        "GET /v1/tables/{name}/kv/key HTTP/1.1\r\nhost: {proxy}\r\nauthorization: Bearer {token}\r\n\r\n"
    );
    let (mut stream, mut line) =
        (BufReader::new(TcpStream::connect(proxy).await.map_err(words)?), String::new());
    stream.get_mut().write_all(request.as_bytes()).await.map_err(words)?;
    tokio::time::timeout(PATIENCE, stream.read_line(&mut line)).await.map_err(words)?.map_err(words)?;
    Ok(line.split(' ').nth(1).unwrap_or_default().to_owned())
}

/// Asks a router for the route of its user's table.
#[derive(Clone)]
pub(super) struct Routes {
    client: RouterClient<rpc::AuthChannel>,
    router: String,
    ticket: String,
    request: v1::ResolveRequest,
}

impl Routes {
    pub async fn open(access: &str, router: &str, user: &User) -> Result<Self, String> {
        let login = v1::LoginRequest { table: user.name.clone(), ..Default::default() };
        let mut tickets = TicketsClient::new(channel(access, &user.token)?);
        let answer = tickets.login(login).await.map_err(words)?.into_inner();
        checked(answer.error)?;
        let ticket = undb_access::ticket_text(&answer.ticket);
        let request = v1::ResolveRequest { table: user.name.clone(), ..Default::default() };
        Ok(Self {
            client: RouterClient::new(channel(router, &ticket)?),
            router: router.into(),
            ticket,
            request,
        })
    }

    /// The same over a connection of its own. It sends no pings: a core that is full answers them too late.
    pub fn another(&self) -> Result<Self, String> {
        let channel =
            rpc::Channel::from_shared(format!("http://{}", self.router)).map_err(words)?.connect_lazy();
        let client = RouterClient::with_interceptor(channel, Bearer::new(Some(&self.ticket)).map_err(words)?);
        Ok(Self { client, ..self.clone() })
    }

    /// A call that costs its tenant nothing but the connection.
    pub async fn report(&mut self) -> Result<(), String> {
        self.client.report(v1::RouteReport::default()).await.map(drop).map_err(words)
    }

    pub async fn ask(&mut self) -> Result<(), String> {
        let answer = tokio::time::timeout(PATIENCE, self.client.resolve(self.request.clone())).await;
        checked(answer.map_err(words)?.map_err(words)?.into_inner().error)
    }
}

/// For values of one line.
pub(super) struct Redis(BufReader<TcpStream>);

impl Redis {
    pub async fn login(proxy: &str, user: &User) -> Result<Self, String> {
        let stream = TcpStream::connect(proxy).await.map_err(words)?;
        stream.set_nodelay(true).map_err(words)?;
        let mut redis = Self(BufReader::with_capacity(512, stream));
        redis.ask(&["AUTH", &user.name, &user.token]).await?;
        Ok(redis)
    }

    /// With the user's table selected.
    pub async fn open(proxy: &str, user: &User) -> Result<Self, String> {
        let mut redis = Self::login(proxy, user).await?;
        redis.ask(&["SELECT", &user.name]).await?;
        Ok(redis)
    }

    pub async fn ask(&mut self, command: &[&str]) -> Result<String, String> {
        let parts: String = command.iter().map(|word| format!("${}\r\n{word}\r\n", word.len())).collect();
        let sent = format!("*{}\r\n{parts}", command.len());
        self.0.get_mut().write_all(sent.as_bytes()).await.map_err(words)?;
        let first = self.line().await?;
        match first.as_bytes().first() {
            Some(b'+' | b':') => Ok(first),
            Some(b'$') if first != "$-1" => self.line().await,
            Some(_) => Err(first),
            None => Err("the proxy has closed the connection".into()),
        }
    }

    async fn line(&mut self) -> Result<String, String> {
        let mut line = String::new();
        tokio::time::timeout(PATIENCE, self.0.read_line(&mut line)).await.map_err(words)?.map_err(words)?;
        Ok(line.trim_end().to_owned())
    }
}
