//! Tests that invalid plugin uploads and unknown plugin names are refused.

use super::fake::FakeNode;
use mks_proto::detail_of;
use mks_proto::v1::alter_plugin_request::Change;
use mks_proto::v1::{AlterPluginRequest, InstallPluginRequest, ListPluginsRequest, RemovePluginRequest};
use tonic::{Code, Status};

fn error_of(status: &Status) -> (Code, String, String) {
    let detail = detail_of(status).unwrap();
    (status.code(), detail.reason, detail.message)
}

#[tokio::test]
async fn truncated_oversized_or_invalid_uploads_are_refused_and_leave_no_file() {
    let node = FakeNode::start().await;
    let mut admin = node.admin().await;
    let piece = |total_bytes, piece: &'static [u8]| InstallPluginRequest {
        total_bytes,
        piece: piece.into(),
        ..Default::default()
    };
    let uploads = [
        (vec![], Code::InvalidArgument, "is empty"),
        (vec![piece(0, b"")], Code::InvalidArgument, "is empty"),
        (vec![piece(8, b"half")], Code::InvalidArgument, "ended after 4 of 8 bytes"),
        (vec![piece(4, b"four"), piece(4, b"and more")], Code::InvalidArgument, "ended after 12 of 4 bytes"),
        (vec![piece(200 << 20, b"begin")], Code::ResourceExhausted, "209715200 bytes, the limit is 33554432"),
        (vec![piece(u64::MAX, b"begin")], Code::ResourceExhausted, "the limit is 33554432"),
        (vec![piece(6, b"a text")], Code::InvalidArgument, "not a valid WebAssembly component"),
    ];
    for (pieces, code, why) in uploads {
        let refused = error_of(&admin.install_plugin(tokio_stream::iter(pieces)).await.unwrap_err());
        assert!(refused.0 == code && refused.2.contains(why), "{refused:?}");
    }
    let listed = admin.list_plugins(ListPluginsRequest {}).await.unwrap().into_inner();
    assert!(listed.plugins.is_empty(), "{listed:?}");
    let empty = blake3::hash(b"").to_hex().to_string();
    assert_eq!((listed.node, listed.fingerprint), (1, empty), "no file is left");
}

#[tokio::test]
async fn an_unknown_plugin_is_refused_with_a_hint_to_install_it() {
    let node = FakeNode::start().await;
    let mut admin = node.admin().await;
    for plugin in ["", "biggest", "biggest@1.0.0", "0123456789abcdef"] {
        let removed =
            admin.remove_plugin(RemovePluginRequest { plugin: plugin.into(), force: false }).await.unwrap_err();
        let release = AlterPluginRequest { plugin: plugin.into(), change: Some(Change::Release(true)) };
        let altered = admin.alter_plugin(release).await.unwrap_err();
        for refused in [error_of(&removed), error_of(&altered)] {
            assert_eq!((refused.0, &*refused.1), (Code::NotFound, "UNKNOWN_PLUGIN"), "{refused:?}");
            assert!(refused.2.contains("mks plugin install"), "{refused:?}");
        }
    }
}

#[tokio::test]
async fn parameters_need_a_plugin_that_takes_them() {
    let node = FakeNode::start().await;
    for (base, name, reason, text) in [
        ("", "field", "INVALID", "must name a `base`"),
        ("lww", "field", "INVALID", "takes no parameters"),
        ("highest", "field", "UNKNOWN_PLUGIN", "highest-field, json-schema"),
        ("highest-field", "Field", "INVALID", "can't be named"),
    ] {
        let parameters = [(name.to_owned(), "/version".into())].into();
        let request = InstallPluginRequest { base: base.into(), parameters, ..Default::default() };
        let refused = node.admin().await.install_plugin(tokio_stream::iter([request])).await.unwrap_err();
        assert!(error_of(&refused).1 == reason && refused.message().contains(text), "{refused:?}");
    }
}

#[tokio::test]
async fn nothing_is_installed_while_the_cluster_forms() {
    let node = FakeNode::start_forming().await;
    let piece = InstallPluginRequest { total_bytes: 4, piece: b"four".as_slice().into(), ..Default::default() };
    let refused = node.admin().await.install_plugin(tokio_stream::iter([piece])).await.unwrap_err();
    assert_eq!(error_of(&refused).1, "FORMING");
}
