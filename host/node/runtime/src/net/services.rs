//! Routes each gRPC call of a port to its service.

use futures_util::future::BoxFuture;
use hyper::{Request, Response};
use std::convert::Infallible;
use std::sync::Arc;
use tonic::body::Body;
use tonic::server::NamedService;
use tonic::service::Routes;
use tower::Service;

type ResponseFuture = BoxFuture<'static, Result<Response<Body>, Infallible>>;
type Handler = Arc<dyn Fn(Request<Body>) -> ResponseFuture + Send + Sync>;

/// The gRPC services of a port.
#[derive(Clone)]
#[expect(missing_debug_implementations, reason = "it has a closure")]
pub struct Services {
    routes: Routes,
    /// The service that gets most calls, with the prefix of its paths. It bypasses the router, which allocates several
    /// times for each call.
    busiest: Option<(Arc<str>, Handler)>,
}

impl From<Routes> for Services {
    fn from(routes: Routes) -> Self {
        Self { routes: routes.prepare(), busiest: None }
    }
}

impl Services {
    /// Adds the service that gets most calls. Like all of tonic's services, it must always be ready.
    #[must_use]
    pub fn with_busiest<S>(self, service: S) -> Self
    where
        S: Service<Request<Body>, Future = ResponseFuture> + NamedService + Clone + Send + Sync + 'static,
    {
        let handler = Arc::new(move |request| service.clone().call(request));
        Self { busiest: Some((format!("/{}/", S::NAME).into(), handler)), ..self }
    }

    pub(super) fn call(&self, request: Request<Body>) -> ResponseFuture {
        match &self.busiest {
            Some((prefix, handler)) if request.uri().path().starts_with(&**prefix) => handler(request),
            // The router's future is large. Boxed, it is not copied with the task of every call.
            _ => Box::pin(self.routes.clone().call(request)),
        }
    }
}
