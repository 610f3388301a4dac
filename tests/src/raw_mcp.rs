use anyhow::{Result, bail};
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::{Node, in_time};

/// A connection to the MCP server of a node, for one request that no SDK would send.
#[derive(Debug)]
pub struct RawMcp {
    stream: TcpStream,
    response: Vec<u8>,
}

impl RawMcp {
    /// Connects without sending anything.
    pub async fn connect(node: &Node) -> Result<Self> {
        Ok(Self {
            stream: TcpStream::connect(&node.http).await?,
            response: Vec::new(),
        })
    }

    /// Sends these bytes.
    pub async fn send(&mut self, bytes: impl AsRef<[u8]>) -> Result<()> {
        Ok(self.stream.write_all(bytes.as_ref()).await?)
    }

    /// Sends a request of revision 2026-07-28. A node that refuses it may not have read all of it.
    pub async fn ask(node: &Node, id: Value, method: &str, params: Value) -> Result<Self> {
        let mut client = Self::connect(node).await?;
        let _ = client.send(request(node, id, method, params)).await;
        Ok(client)
    }

    /// Calls a tool.
    pub async fn call(node: &Node, tool: &str, arguments: Value) -> Result<Self> {
        let params = json!({ "name": tool, "arguments": arguments });
        Self::ask(node, json!(1), "tools/call", params).await
    }

    /// Listens to these resources.
    pub async fn listen(node: &Node, id: Value, uris: &[&str]) -> Result<Self> {
        let params = json!({ "notifications": { "resourceSubscriptions": uris } });
        Self::ask(node, id, "subscriptions/listen", params).await
    }

    /// Reads until the response contains `text`, and returns all of it.
    pub async fn read_until(&mut self, text: &str) -> Result<String> {
        let read = async {
            loop {
                let response = String::from_utf8_lossy(&self.response).into_owned();
                if response.contains(text) {
                    return Ok(response);
                }
                if self.stream.read_buf(&mut self.response).await.unwrap_or(0) == 0 {
                    bail!("the connection closed before {text:?}: {response}");
                }
            }
        };
        in_time(text, read).await?
    }
}

fn request(node: &Node, id: Value, method: &str, mut params: Value) -> String {
    params["_meta"] = json!({
        "io.modelcontextprotocol/protocolVersion": "2026-07-28",
        "io.modelcontextprotocol/clientInfo": { "name": "raw", "version": "1" },
        "io.modelcontextprotocol/clientCapabilities": {},
    });
    // The headers name the subject of a request, for proxies that do not read bodies.
    let name = params["name"].as_str().or(params["uri"].as_str());
    let name = name.unwrap_or_default().to_owned();
    let body = json!({ "jsonrpc": "2.0", "id": id, "method": method, "params": params });
    let body = body.to_string();
    format!(
        "POST /mcp HTTP/1.1\r\nhost: {}\r\naccept: application/json, text/event-stream\r\n\
         content-type: application/json\r\nmcp-protocol-version: 2026-07-28\r\nmcp-method: {method}\r\n\
         mcp-name: {name}\r\ncontent-length: {}\r\n\r\n{body}",
        node.http,
        body.len()
    )
}
