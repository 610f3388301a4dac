use std::sync::Arc;

use parking_lot::Mutex;
use rmcp::model::{
    CallToolRequestParams, CallToolResponse, Implementation, InitializeRequestParams,
    InitializeResult, ListResourceTemplatesResult, ListResourcesResult, ListToolsResult,
    PaginatedRequestParams, ReadResourceRequestParams, ReadResourceResponse, ReadResourceResult,
    ServerCapabilities, ServerConfig, SubscriptionFilter, Tool,
};
use rmcp::service::{RequestContext, SubscriptionContext};
use rmcp::{ErrorData, RoleServer, ServerHandler};

use super::format::json_size::is_too_long;
use super::resources::resource_listener::ResourceListener;
use super::resources::{self, ReadError, ResourceUri};
use super::shared::{AttachedCaller, Shared};
use super::tools::calls::Call;
use super::tools::{ATTACHED_TOOLS, INSTRUCTIONS, TOOLS, attached_tools, convert_arguments};
use crate::callers::caller::Caller;
use crate::callers::long_requests::TooManyLongRequests;

/// Answers one request of one caller.
#[derive(Clone)]
pub(super) struct Handler {
    shared: Arc<Shared>,
    caller: Caller,
    attached: Option<AttachedCaller>,
    /// The acknowledged resources, from the acknowledgement until the SDK calls `listen`.
    accepted_listener: Arc<Mutex<Option<Result<ResourceListener, TooManyLongRequests>>>>,
}

impl Handler {
    pub(super) fn new(
        shared: &Arc<Shared>,
        caller: Caller,
        attached: Option<AttachedCaller>,
    ) -> Self {
        Self {
            shared: Arc::clone(shared),
            caller,
            attached,
            accepted_listener: Arc::default(),
        }
    }

    fn tools(&self) -> &'static [Tool] {
        match self.attached {
            Some(_) => &ATTACHED_TOOLS,
            None => &TOOLS,
        }
    }
}

impl ServerHandler for Handler {
    fn get_info(&self) -> ServerConfig {
        let capabilities = ServerCapabilities::builder()
            .enable_tools()
            .enable_resources()
            .enable_resources_subscribe()
            .build();
        let instructions = match &self.attached {
            Some(caller) => attached_tools::instructions(caller.attachment()),
            None => INSTRUCTIONS.to_owned(),
        };
        ServerConfig::new(capabilities)
            .with_server_info(Implementation::new("tidings", env!("CARGO_PKG_VERSION")))
            .with_instructions(instructions)
    }

    /// Only clients of revisions before 2026 call this. Those revisions report changes
    /// only within a session. This server has no sessions, so it does not offer them.
    async fn initialize(
        &self,
        request: InitializeRequestParams,
        context: RequestContext<RoleServer>,
    ) -> Result<InitializeResult, ErrorData> {
        context.peer.set_peer_info(request.clone());
        let mut info = self.negotiate_initialize(&request)?;
        if let Some(resources) = &mut info.capabilities.resources {
            resources.subscribe = None;
        }
        Ok(info)
    }

    async fn list_tools(
        &self,
        _: Option<PaginatedRequestParams>,
        _: RequestContext<RoleServer>,
    ) -> Result<ListToolsResult, ErrorData> {
        Ok(ListToolsResult::with_all_items(self.tools().to_vec()))
    }

    fn get_tool(&self, name: &str) -> Option<Tool> {
        self.tools().iter().find(|tool| tool.name == name).cloned()
    }

    async fn call_tool(
        &self,
        request: CallToolRequestParams,
        context: RequestContext<RoleServer>,
    ) -> Result<CallToolResponse, ErrorData> {
        let call = Call {
            shared: &self.shared,
            caller: &self.caller,
            attached: self.attached.as_ref(),
            context: &context,
        };
        let mut given = request.arguments.unwrap_or_default();
        convert_arguments(&request.name, self.attached.is_some(), &mut given);
        let result = call.call(&request.name, given).await;
        let unknown =
            || ErrorData::invalid_params(format!("unknown tool {:?}", request.name), None);
        result.map(Into::into).ok_or_else(unknown)
    }

    async fn list_resources(
        &self,
        _: Option<PaginatedRequestParams>,
        _: RequestContext<RoleServer>,
    ) -> Result<ListResourcesResult, ErrorData> {
        Ok(ListResourcesResult::with_all_items(resources::resources()))
    }

    async fn list_resource_templates(
        &self,
        _: Option<PaginatedRequestParams>,
        _: RequestContext<RoleServer>,
    ) -> Result<ListResourceTemplatesResult, ErrorData> {
        let templates = resources::templates();
        Ok(ListResourceTemplatesResult::with_all_items(templates))
    }

    async fn read_resource(
        &self,
        request: ReadResourceRequestParams,
        context: RequestContext<RoleServer>,
    ) -> Result<ReadResourceResponse, ErrorData> {
        let uri = &request.uri;
        let named = ResourceUri::parse(uri).ok_or_else(|| ReadError::Unknown.answer(Some(uri)))?;
        let read = named.read(&self.shared, &self.caller, uri);
        let read = context.ct.run_until_cancelled(read).await;
        let read = read.ok_or_else(|| ErrorData::internal_error("cancelled", None))?;
        let contents = read.map_err(|error| error.answer(Some(uri)))?;
        Ok(ReadResourceResult::new(contents).into())
    }

    fn accepted_subscription_filter(
        &self,
        asked: &SubscriptionFilter,
    ) -> Option<SubscriptionFilter> {
        let uris = asked.resource_subscriptions.as_deref().unwrap_or_default();
        let listening = ResourceListener::new(&self.shared, &self.caller, uris);
        let accepted = listening.as_ref().map(ResourceListener::uris);
        let accepted = SubscriptionFilter::builder()
            .resource_subscriptions(accepted.unwrap_or_default())
            .build();
        *self.accepted_listener.lock() = Some(listening);
        Some(accepted)
    }

    async fn listen(&self, context: SubscriptionContext) -> Result<(), ErrorData> {
        let Some(listening) = self.accepted_listener.lock().take() else {
            return Ok(());
        };
        if is_too_long(context.sink().id()) {
            return Err(ErrorData::invalid_request("the id is too long", None));
        }
        let listening = listening.map_err(|e| ErrorData::internal_error(e.to_string(), None))?;
        tokio::select! {
            () = context.cancelled() => Ok(()),
            () = self.shared.node.leaving().cancelled() => Ok(()),
            ended = listening.notify(context.sink()) => ended.map_err(|e| ReadError::from(e).answer(None)),
        }
    }
}
