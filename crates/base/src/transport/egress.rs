//! Connects to an upstream through an HTTP CONNECT proxy (RFC 9110, 9.3.6). The policy loader
//! parses the proxy's URL, and the upstream's connection pool opens the tunnels.

use std::{env, fmt, net::IpAddr};

use base64::{Engine as _, engine::general_purpose::STANDARD};
use http::Uri;
use percent_encoding::percent_decode_str;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
};

/// The environment variables that name a proxy, and those that list its exceptions. In each list,
/// the first variable that is set and not empty wins.
const PROXY_VARIABLES: [&str; 3] = ["grpc_proxy", "https_proxy", "HTTPS_PROXY"];
const EXCEPTION_VARIABLES: [&str; 3] = ["no_grpc_proxy", "no_proxy", "NO_PROXY"];
/// The maximum size of the status line and headers of a proxy's response.
const MAX_HEAD_BYTES: usize = 16 << 10;

/// An HTTP CONNECT proxy, with the hosts that bypass it.
#[derive(Clone, PartialEq, Eq)]
pub struct EgressProxy {
    /// `HOST:PORT`.
    address: String,
    /// The value of `Proxy-Authorization`.
    credentials: Option<String>,
    /// The hosts that bypass the proxy, as a comma-separated list in the format of `no_proxy`.
    exceptions: String,
}

/// Shows only the address, never the credentials.
impl fmt::Display for EgressProxy {
    fn fmt(&self, to: &mut fmt::Formatter<'_>) -> fmt::Result {
        to.write_str(&self.address)
    }
}

impl fmt::Debug for EgressProxy {
    fn fmt(&self, to: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, to)
    }
}

fn first_set(variables: [&'static str; 3]) -> Option<(&'static str, String)> {
    let set = |name| Some((name, env::var(name).ok().filter(|value| !value.is_empty())?));
    variables.into_iter().find_map(set)
}

impl EgressProxy {
    /// Parses a proxy's `url`. The scheme `http://` is optional, and the port defaults to 80.
    ///
    /// # Errors
    /// If the URL is invalid. The message does not quote the URL, which may contain a password.
    pub fn at(url: &str) -> Result<Self, &'static str> {
        let form = "must be http://HOST:PORT or http://USER:PASSWORD@HOST:PORT";
        let rest = match url.split_once("://") {
            Some((scheme, rest)) if scheme.eq_ignore_ascii_case("http") => rest,
            Some(_) => return Err(form),
            None => url,
        };
        let (user, host) = rest
            .rsplit_once('@')
            .map_or((None, rest), |it| (Some(it.0), it.1));
        let uri: Uri = format!("http://{host}").parse().map_err(|_| form)?;
        let (name, host) = (uri.host().unwrap_or_default(), host.trim_end_matches('/'));
        let port = uri.port_u16().or((host == name).then_some(80));
        let port = port
            .filter(|_| !name.is_empty() && uri.path() == "/")
            .ok_or(form)?;
        let basic = |user: &str| {
            let colon = if user.contains(':') { "" } else { ":" };
            let both = percent_decode_str(user).chain(colon.bytes());
            format!("Basic {}", STANDARD.encode(both.collect::<Vec<_>>()))
        };
        Ok(Self {
            address: format!("{name}:{port}"),
            credentials: user.map(basic),
            exceptions: String::new(),
        })
    }

    /// Returns the proxy that the environment variables name, if any, with its exceptions.
    ///
    /// # Errors
    /// If the proxy's URL is invalid. The message names the variable.
    pub fn of_environment() -> Result<Option<Self>, String> {
        let Some((name, url)) = first_set(PROXY_VARIABLES) else {
            return Ok(None);
        };
        let proxy = Self::at(&url).map_err(|why| format!("the variable {name} {why}"))?;
        let (_, exceptions) = first_set(EXCEPTION_VARIABLES).unwrap_or_default();
        Ok(Some(Self {
            exceptions,
            ..proxy
        }))
    }

    /// Returns an unopened tunnel to `host` and `port`, or `None` if they bypass the proxy.
    pub fn tunnel_to(&self, host: &str, port: u16) -> Option<Tunnel> {
        let to = match host.contains(':') {
            true => format!("[{host}]:{port}"),
            false => format!("{host}:{port}"),
        };
        let mut exceptions = self.exceptions.split(',').map(str::trim);
        let is_excepted = exceptions.any(|it| covers(it, host) || covers(it, &to));
        let through = self.clone();
        (!is_excepted).then_some(Tunnel { through, to })
    }
}

/// Returns whether one entry of `no_proxy` matches `host`. The entry is `*`, an IP address, a CIDR
/// network, or a domain, which includes its subdomains.
fn covers(exception: &str, host: &str) -> bool {
    let (network, bits) = exception.split_once('/').unzip();
    let address = |text: &str| match text.parse().ok()? {
        IpAddr::V4(address) => Some((u128::from(address.to_bits()), 32_u32)),
        IpAddr::V6(address) => Some((address.to_bits(), 128)),
    };
    if let Some(((network, width), own)) = address(network.unwrap_or(exception)).zip(address(host))
    {
        let free = bits.map_or(Some(0), |bits| width.checked_sub(bits.parse().ok()?));
        let is_within = |free| (network ^ own.0).checked_shr(free).unwrap_or(0) == 0;
        return own.1 == width && free.is_some_and(is_within);
    }
    let domain = exception
        .trim_start_matches(['*', '.'])
        .to_ascii_lowercase();
    let below = format!(".{}", host.to_ascii_lowercase());
    exception == "*" || !domain.is_empty() && below.ends_with(&format!(".{domain}"))
}

/// A route to one host through a proxy. The proxy resolves the host's name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Tunnel {
    through: EgressProxy,
    /// The destination, as `HOST:PORT`.
    to: String,
}

impl Tunnel {
    /// Opens the tunnel, and returns a socket whose bytes the proxy relays to the host.
    ///
    /// # Errors
    /// If the proxy is unreachable, or does not answer with a 2xx status. The message is meant for
    /// an operator.
    pub async fn open(&self) -> Result<TcpStream, String> {
        let failed = |why: &dyn fmt::Display| format!("the proxy {}: {why}", self.through);
        let asked = self.ask().await.map_err(|error| failed(&error));
        let (socket, head) = asked?;
        let line = head.split(|byte| *byte == b'\r').next().unwrap_or_default();
        match line.split(|byte| *byte == b' ').nth(1) {
            Some([b'2', _, _]) if line.starts_with(b"HTTP/1.") => Ok(socket),
            _ => {
                let line = line[..line.len().min(100)].escape_ascii();
                Err(failed(&format_args!("answered CONNECT with \"{line}\"")))
            }
        }
    }

    /// Connects to the proxy and sends CONNECT. Returns the socket, and the response's status line
    /// and headers.
    async fn ask(&self) -> std::io::Result<(TcpStream, Vec<u8>)> {
        let Self { through, to } = self;
        let mut socket = TcpStream::connect(&through.address).await?;
        let mut request = format!("CONNECT {to} HTTP/1.1\r\nHost: {to}\r\n");
        if let Some(credentials) = &through.credentials {
            request += &format!("Proxy-Authorization: {credentials}\r\n");
        }
        socket.write_all((request + "\r\n").as_bytes()).await?;
        // Read byte by byte, so as not to consume the upstream's SETTINGS frame, which may follow
        // at once.
        let mut head = Vec::new();
        while !head.ends_with(b"\r\n\r\n") && !head.ends_with(b"\n\n") {
            head.push(socket.read_u8().await?);
            if head.len() > MAX_HEAD_BYTES {
                return Err(std::io::Error::other("its response is too long"));
            }
        }
        Ok((socket, head))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_url_gives_an_address_and_credentials_that_are_never_shown() {
        let proxy = EgressProxy::at("http://me:p%40ss@proxy.example:3128/").unwrap();
        assert_eq!(
            format!("{proxy} {proxy:?}"),
            "proxy.example:3128 proxy.example:3128"
        );
        assert_eq!(proxy.credentials.unwrap(), "Basic bWU6cEBzcw==");
        assert_eq!(EgressProxy::at("[::1]").unwrap().address, "[::1]:80");
        for url in [
            "socks5://a:1",
            "https://a:1",
            "http://",
            "a:port",
            "a:99999",
            "a:1/b",
            "a b",
        ] {
            assert!(EgressProxy::at(url).is_err(), "{url}");
        }
    }

    #[test]
    fn exceptions_are_names_with_their_subdomains_networks_and_ports() {
        let proxy = EgressProxy {
            exceptions: "a.example, .B.example,10.1.0.0/16,::1,c.example:443,,x/y".to_owned(),
            ..EgressProxy::at("proxy:1").unwrap()
        };
        for host in ["a.example", "x.a.example", "b.example", "10.1.2.3", "::1"] {
            assert_eq!(proxy.tunnel_to(host, 1), None, "{host}");
        }
        assert_eq!(proxy.tunnel_to("c.example", 443), None);
        for host in [
            "aa.example",
            "example",
            "10.2.0.1",
            "c.example",
            "127.0.0.1",
        ] {
            assert!(proxy.tunnel_to(host, 1).is_some(), "{host}");
        }
        assert_eq!(proxy.tunnel_to("::2", 7).unwrap().to, "[::2]:7");
        assert!(covers("*", "any") && covers("0.0.0.0/0", "1.2.3.4") && covers("::/0", "::7"));
    }
}
