//! The custom resources whose spec is shared with `undb apply`.
//!
//! `#[derive(CustomResource)]` must be written on the spec, which would make undb-spec depend on kube. The macro here
//! generates the same items for a spec from another crate.

use k8s_openapi::NamespaceResourceScope;
use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kube::core::object::{HasSpec, HasStatus};
use kube::core::schema::{OptionalEnum, OptionalIntOrString, StructuralSchemaRewriter};
use kube::core::{ApiResource, CustomResourceExt, Resource};
use schemars::JsonSchema;
use schemars::generate::SchemaSettings;
use schemars::transform::AddNullable;
use serde::ser::SerializeStruct;
use serde::{Deserialize, Serialize, Serializer};
use serde_json::json;
use std::borrow::Cow;
use undb_planner::PlanSpec;
use undb_spec::{StoreClusterSpec, TableLinkSpec, TableMigrationSpec, TableSpec};

use crate::{PlanStatus, StoreClusterStatus, TableLinkStatus, TableMigrationStatus, TableStatus};

macro_rules! resource {
    ($kind:ident, $spec:ty, $status:ty, title: $title:literal, plural: $plural:literal, short: $short:literal) => {
        #[doc = concat!("A ", stringify!($kind), " as Kubernetes stores it.")]
        #[derive(Clone, Debug, PartialEq, Deserialize, JsonSchema)]
        #[schemars(rename = $title)]
        pub struct $kind {
            #[schemars(skip)]
            pub metadata: ObjectMeta,
            pub spec: $spec,
            #[serde(skip_serializing_if = "Option::is_none")]
            pub status: Option<$status>,
        }

        impl $kind {
            /// Creates an object without a status.
            pub fn new(name: &str, spec: $spec) -> Self {
                Self {
                    metadata: ObjectMeta { name: Some(name.into()), ..ObjectMeta::default() },
                    spec,
                    status: None,
                }
            }
        }

        impl Serialize for $kind {
            fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                let mut object =
                    serializer.serialize_struct($title, 4 + usize::from(self.status.is_some()))?;
                object.serialize_field("apiVersion", &Self::api_version(&()))?;
                object.serialize_field("kind", &Self::kind(&()))?;
                object.serialize_field("metadata", &self.metadata)?;
                object.serialize_field("spec", &self.spec)?;
                if let Some(status) = &self.status {
                    object.serialize_field("status", status)?;
                }
                object.end()
            }
        }

        impl Resource for $kind {
            type DynamicType = ();
            type Scope = NamespaceResourceScope;

            fn group(_: &()) -> Cow<'_, str> {
                "undb.io".into()
            }

            fn version(_: &()) -> Cow<'_, str> {
                "v1alpha1".into()
            }

            fn kind(_: &()) -> Cow<'_, str> {
                stringify!($kind).into()
            }

            fn plural(_: &()) -> Cow<'_, str> {
                $plural.into()
            }

            fn meta(&self) -> &ObjectMeta {
                &self.metadata
            }

            fn meta_mut(&mut self) -> &mut ObjectMeta {
                &mut self.metadata
            }
        }

        impl CustomResourceExt for $kind {
            fn crd() -> CustomResourceDefinition {
                definition::<Self>()
            }

            fn crd_name() -> &'static str {
                concat!($plural, ".undb.io")
            }

            fn api_resource() -> ApiResource {
                ApiResource::erase::<Self>(&())
            }

            fn shortnames() -> &'static [&'static str] {
                &[$short]
            }
        }

        impl HasSpec for $kind {
            type Spec = $spec;

            fn spec(&self) -> &$spec {
                &self.spec
            }

            fn spec_mut(&mut self) -> &mut $spec {
                &mut self.spec
            }
        }

        impl HasStatus for $kind {
            type Status = $status;

            fn status(&self) -> Option<&$status> {
                self.status.as_ref()
            }

            fn status_mut(&mut self) -> &mut Option<$status> {
                &mut self.status
            }
        }
    };
}

resource!(Plan, PlanSpec, PlanStatus, title: "PlanResource", plural: "plans", short: "upl");
resource!(TableLink, TableLinkSpec, TableLinkStatus, title: "TableLinkResource", plural: "tablelinks", short: "utl");
resource!(Table, TableSpec, TableStatus, title: "TableResource", plural: "tables", short: "utb");
resource!(
    StoreCluster, StoreClusterSpec, StoreClusterStatus,
    title: "StoreClusterResource", plural: "storeclusters", short: "usc"
);
resource!(
    TableMigration, TableMigrationSpec, TableMigrationStatus,
    title: "TableMigrationResource", plural: "tablemigrations", short: "utm"
);

/// Builds the definition that kube derives for a namespaced resource with a status.
fn definition<K: CustomResourceExt + JsonSchema>() -> CustomResourceDefinition {
    let schema = SchemaSettings::openapi3()
        .with(|settings| {
            settings.inline_subschemas = true;
            settings.meta_schema = None;
        })
        .with_transform(AddNullable::default())
        .with_transform(StructuralSchemaRewriter)
        .with_transform(OptionalEnum)
        .with_transform(OptionalIntOrString)
        .into_generator()
        .into_root_schema_for::<K>();
    let ApiResource { group, version, kind, plural, .. } = K::api_resource();
    let names = json!({
        "kind": kind, "singular": kind.to_ascii_lowercase(), "plural": plural,
        "shortNames": K::shortnames(), "categories": ["undb"],
    });
    let version = json!({
        "name": version, "served": true, "storage": true,
        "schema": {"openAPIV3Schema": schema}, "subresources": {"status": {}},
    });
    let definition = json!({
        "metadata": {"name": K::crd_name()},
        "spec": {"group": group, "scope": "Namespaced", "names": names, "versions": [version]},
    });
    serde_json::from_value(definition).expect("definitions are plain data")
}
