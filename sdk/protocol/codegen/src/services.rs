//! Generates a client and a server for each service. They have the names that tonic would give them, and leave the
//! work to `quipu_protocol::grpc`, which says why.
//!
//! prost formats the code afterwards.

use prost_build::{Comments, Method, Service, ServiceGenerator};

/// The generator of services.
pub(crate) struct Services {
    /// Path of the module `quipu_protocol::grpc`, as the generated code names it.
    pub(crate) grpc: &'static str,
}

impl ServiceGenerator for Services {
    fn generate(&mut self, service: Service, code: &mut String) {
        let grpc = self.grpc;
        let name = &service.name;
        let module = snake_case(name);
        let calls: Vec<Call> = service.methods.iter().map(|method| Call::new(&service, method)).collect();
        let client = client(&service, &calls);
        let server = server(&service, &calls);
        code.push_str(&format!(
            "/// The client of `{name}`.
            pub mod {module}_client {{ use {grpc}; {client} }}
            /// The server of `{name}`.
            pub mod {module}_server {{ use {grpc}; {server} }}"
        ));
    }
}

fn client(service: &Service, calls: &[Call]) -> String {
    let name = &service.name;
    let docs = docs(&service.comments);
    let methods: String = calls.iter().map(Call::client_method).collect();
    format!(
        "{docs}#[derive(Clone, Debug)]
        pub struct {name}Client(grpc::Client);
        impl {name}Client {{
            /// Creates a client that sends its calls over `transport`.
            pub fn new(transport: impl grpc::Transport) -> Self {{ Self(transport.into_client()) }}
            /// Limits the size of a received message, in bytes. Default: 4 MiB.
            #[must_use]
            pub fn max_decoding_message_size(self, limit: usize) -> Self {{
                Self(self.0.max_decoding_message_size(limit))
            }}
            {methods}
        }}"
    )
}

fn server(service: &Service, calls: &[Call]) -> String {
    let name = &service.name;
    let full_name = full_name(service);
    let docs = docs(&service.comments);
    let methods: String = calls.iter().map(Call::trait_method).collect();
    let routes: String = calls.iter().map(Call::route).collect();
    format!(
        "{docs}pub trait {name}: Send + Sync + 'static {{ {methods} }}
        /// Passes calls to an implementation of [`{name}`].
        #[derive(Debug)]
        pub struct {name}Server<T> {{ service: std::sync::Arc<T>, max_message_bytes: Option<usize> }}
        impl<T> {name}Server<T> {{
            /// Creates a server of `service`.
            pub fn new(service: T) -> Self {{ Self {{ service: service.into(), max_message_bytes: None }} }}
            /// Limits the size of a received message, in bytes. Default: 4 MiB.
            #[must_use]
            pub fn max_decoding_message_size(self, limit: usize) -> Self {{
                Self {{ max_message_bytes: Some(limit), ..self }}
            }}
        }}
        impl<T> Clone for {name}Server<T> {{
            fn clone(&self) -> Self {{ Self {{ service: self.service.clone(), ..*self }} }}
        }}
        impl<T> tonic::server::NamedService for {name}Server<T> {{ const NAME: &'static str = {full_name:?}; }}
        impl<T: {name}> grpc::Service<grpc::http::Request<tonic::body::Body>> for {name}Server<T> {{
            type Response = grpc::http::Response<tonic::body::Body>;
            type Error = std::convert::Infallible;
            type Future = grpc::HttpAnswer;
            fn poll_ready(&mut self, _: &mut std::task::Context<'_>) -> std::task::Poll<Result<(), Self::Error>> {{
                std::task::Poll::Ready(Ok(()))
            }}
            fn call(&mut self, request: grpc::http::Request<tonic::body::Body>) -> Self::Future {{
                let service = self.service.clone();
                let exchange = grpc::Exchange {{ request, max_message_bytes: self.max_message_bytes }};
                match exchange.request.uri().path() {{ {routes} _ => exchange.unimplemented() }}
            }}
        }}"
    )
}

/// One call of a service, with its names as Rust's code has them.
struct Call {
    kind: Kind,
    docs: String,
    method: String,
    path: String,
    request: String,
    response: String,
    /// Associated type of the server for a stream of responses.
    stream: String,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Unary,
    ServerStreaming,
    Streaming,
}

impl Kind {
    /// Name of the function that makes or answers such a call.
    const fn function(self) -> &'static str {
        match self {
            Self::Unary => "unary",
            Self::ServerStreaming => "server_streaming",
            Self::Streaming => "streaming",
        }
    }
}

impl Call {
    fn new(service: &Service, method: &Method) -> Self {
        let kind = match (method.client_streaming, method.server_streaming) {
            (false, false) => Kind::Unary,
            (false, true) => Kind::ServerStreaming,
            (true, true) => Kind::Streaming,
            (true, false) => panic!("{}: add streams with one response to quipu_protocol::grpc", method.proto_name),
        };
        Self {
            kind,
            docs: docs(&method.comments),
            method: method.name.clone(),
            path: format!("/{}/{}", full_name(service), method.proto_name),
            request: from_inner_module(&method.input_type),
            response: from_inner_module(&method.output_type),
            stream: format!("{}Stream", method.proto_name),
        }
    }

    fn client_method(&self) -> String {
        let Self { kind, docs, method, path, request, response, .. } = self;
        let answer = match kind {
            Kind::Unary => format!("grpc::Answer<'_, {response}>"),
            Kind::ServerStreaming | Kind::Streaming => format!("grpc::Answer<'_, tonic::Streaming<{response}>>"),
        };
        if *kind == Kind::Streaming {
            return format!(
                "{docs}pub fn {method}(
                    &mut self,
                    requests: impl tonic::IntoStreamingRequest<Message = {request}>,
                ) -> {answer} {{
                    self.0.streaming({path:?}, requests.into_streaming_request())
                }}"
            );
        }
        // The inner function is not generic, so that no caller compiles it again.
        let function = kind.function();
        format!(
            "{docs}pub fn {method}(&mut self, request: impl tonic::IntoRequest<{request}>) -> {answer} {{
                fn call(client: &mut grpc::Client, request: tonic::Request<{request}>) -> {answer} {{
                    client.{function}({path:?}, request)
                }}
                call(&mut self.0, request.into_request())
            }}"
        )
    }

    /// An implementation writes the method as an `async fn`. With the macro `async_trait`, each method would have bounds
    /// on lifetimes, under which rustc caches no proof that a future is `Send`: that doubles the time to compile a server.
    fn trait_method(&self) -> String {
        let Self { kind, docs, method, request, response, stream, .. } = self;
        let signature = |request: &str, response: &str| {
            format!(
                "{docs}fn {method}(&self, request: tonic::Request<{request}>)
                    -> impl Future<Output = Result<tonic::Response<{response}>, tonic::Status>> + Send;"
            )
        };
        let request = match kind {
            Kind::Unary => return signature(request, response),
            Kind::ServerStreaming => request.clone(),
            Kind::Streaming => format!("tonic::Streaming<{request}>"),
        };
        let signature = signature(&request, &format!("Self::{stream}"));
        format!(
            "/// The responses of `{method}`.
            type {stream}: grpc::Stream<Item = Result<{response}, tonic::Status>> + Send + 'static;
            {signature}"
        )
    }

    fn route(&self) -> String {
        let Self { kind, method, path, .. } = self;
        let function = kind.function();
        format!("{path:?} => exchange.{function}(service, |service, request| Box::pin(service.{method}(request))),")
    }
}

fn full_name(service: &Service) -> String {
    format!("{}.{}", service.package, service.proto_name)
}

fn docs(comments: &Comments) -> String {
    let mut text = String::new();
    comments.append_with_indent(0, &mut text);
    text
}

/// Returns the path of a message's type from the module of a client or a server.
fn from_inner_module(path: &str) -> String {
    let is_absolute = path.starts_with("::") || path.starts_with("crate::");
    if is_absolute { path.to_owned() } else { format!("super::{path}") }
}

fn snake_case(name: &str) -> String {
    let mut snake = String::new();
    for letter in name.chars() {
        if letter.is_ascii_uppercase() && !snake.is_empty() {
            snake.push('_');
        }
        snake.push(letter.to_ascii_lowercase());
    }
    snake
}
