use std::path::PathBuf;

use anyhow::Context;
use clap::Args;
use reqwest::Method;
use tidings::{Scope, Topic};
use tidings_servers::api::{DescribeRequest, TopicAnswer};

use crate::cli::client::http::HttpArgs;

/// Describe a topic for the whole cluster, or show its description
///
/// Parts that are not given stay as they are. An empty text clears a
/// part. All nodes learn the description. It lasts as long as any node
/// runs on which this topic was described. With a schema it outlives
/// those nodes. The topic needs no members.
#[derive(Debug, Args)]
pub(crate) struct DescribeArgs {
    /// The topic
    #[arg(value_parser = Topic::parse)]
    topic: Topic,
    /// The scope of the topic
    #[arg(long, value_name = "SCOPE", default_value_t)]
    scope: Scope,
    /// A description of the topic, in words
    #[arg(long, value_name = "TEXT")]
    description: Option<String>,
    /// The media type of the payloads, such as `application/json`
    #[arg(long, value_name = "TYPE")]
    content_type: Option<String>,
    /// The person or team to ask
    #[arg(long, value_name = "NAME")]
    owner: Option<String>,
    /// A reference to a description of the payloads: an address, a name or a digest
    #[arg(long, value_name = "REFERENCE")]
    schema: Option<String>,
    /// A file with a JSON Schema; payloads that do not match it cannot be published on the topic
    #[arg(long, value_name = "FILE")]
    json_schema: Option<PathBuf>,
    /// Clear every part that is not given
    #[arg(long)]
    clear: bool,
    #[command(flatten)]
    http: HttpArgs,
}

/// Changes the description if the flags ask for it, and prints the result.
pub(super) async fn describe(args: &DescribeArgs) -> anyhow::Result<()> {
    let path = ["v1", "topics", args.topic.as_str()];
    let query = [("scope", args.scope.as_str())];
    let known = args.http.one(Method::GET, &path, &query, None).await?;
    let [TopicAnswer { info, .. }] = &known.items[..] else {
        anyhow::bail!("the node sent an empty answer");
    };
    let info = info.as_ref().map(|known| known.info.clone().into());
    let before: DescribeRequest = info.unwrap_or_default();
    let mut after = match args.clear {
        true => DescribeRequest::default(),
        false => before.clone(),
    };
    let parts = [
        (&mut after.description, &args.description),
        (&mut after.content_type, &args.content_type),
        (&mut after.owner, &args.owner),
        (&mut after.schema, &args.schema),
    ];
    for (part, given) in parts {
        if let Some(text) = given {
            *part = Some(text.clone()).filter(|text| !text.is_empty());
        }
    }
    if let Some(path) = &args.json_schema {
        let text = std::fs::read_to_string(path);
        let text = text.with_context(|| format!("cannot read {}", path.display()))?;
        after.json_schema = Some(text.into());
    }
    let answer = match after == before {
        true => known,
        false => {
            args.http
                .one(Method::PUT, &path, &query, Some(&after))
                .await?
        }
    };
    answer.print(render)
}

fn render(topics: &[TopicAnswer]) -> String {
    let mut text = String::new();
    for topic in topics {
        let Some(described) = &topic.info else {
            text += "nothing is known of it\n";
            continue;
        };
        let info = &described.info;
        let parts = [
            ("description", &info.description),
            ("content type", &info.content_type),
            ("owner", &info.owner),
            ("schema", &info.schema),
            ("JSON Schema", &described.json_schema_digest),
        ];
        for (name, part) in parts {
            if let Some(part) = part {
                text += &format!("{name}: {part}\n");
            }
        }
        text += &format!("set on: {}\n", described.set_on);
    }
    text
}
