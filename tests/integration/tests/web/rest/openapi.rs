//! The OpenAPI description, against the rules that generators of clients rely on.

use super::get;
use dc_integration::built_path;
use dc_integration::http::WebServer;
use dc_integration::test_dir::TestDir;
use serde_json::Value;
use std::collections::BTreeSet;

fn references(value: &Value) -> Vec<&str> {
    match value {
        Value::Object(fields) => fields.values().flat_map(references).chain(value["$ref"].as_str()).collect(),
        Value::Array(list) => list.iter().flat_map(references).collect(),
        _ => Vec::new(),
    }
}

#[test]
fn the_description_is_valid_and_has_only_routes_that_exist() {
    let scratch = TestDir::new();
    let server = scratch.command(built_path("dcweb")).start();
    let web = WebServer::from_link(&server.wait_for_stdout("#token=")).unwrap();
    let (description, mut names) = (get(&web, "openapi.json"), BTreeSet::new());
    for reference in references(&description) {
        assert!(description.pointer(&reference[1..]).is_some(), "{reference}");
    }
    for (path, methods) in description["paths"].as_object().unwrap() {
        for (method, operation) in methods.as_object().unwrap() {
            assert!(names.insert(operation["operationId"].as_str().unwrap()), "{path}");
            for response in operation["responses"].as_object().unwrap().values() {
                assert!(response["description"].as_str().is_some_and(|text| !text.is_empty()), "{path}");
                assert!(
                    response["content"].as_object().unwrap().values().all(|it| it["schema"].is_object()),
                    "{path}"
                );
            }
            let parameters = operation["parameters"].as_array().into_iter().flatten();
            let filled = parameters.filter(|it| it["in"] == "path").fold(path.clone(), |path, it| {
                path.replace(&format!("{{{}}}", it["name"].as_str().unwrap()), "1")
            });
            assert!(!filled.contains('{'), "{filled}");
            let answer = web.request(&method.to_uppercase(), &filled[1..], "").unwrap();
            assert!(
                answer.status != 405 && !answer.json()["error"].to_string().contains("no such route"),
                "{path}"
            );
        }
    }
    server.signal(nix::sys::signal::Signal::SIGTERM);
    server.finish().assert_status(0);
}
