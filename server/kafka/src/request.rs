//! The API and the response of each request.

use std::fmt::Debug;

use crate::ApiKey;
use crate::wire::Wire;

/// Body of a request, linked to its key and its response.
pub trait Request: Wire + Clone + Debug + Default + PartialEq + Send + Sync + 'static {
    /// Key in the header of the request.
    const KEY: ApiKey;
    /// Body of the response.
    type Response: Wire + Clone + Debug + Default + PartialEq + Send + Sync + 'static;
}

macro_rules! requests {
    ($(($name:ident, $module:ident))*) => {$(
        impl Request for crate::$module::Request {
            const KEY: ApiKey = ApiKey::$name;
            type Response = crate::$module::Response;
        }
    )*};
}

for_each_api!(requests);
