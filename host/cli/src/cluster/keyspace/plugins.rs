//! The options of `keyspace create` and `keyspace alter` that choose plugins, and give them parameters.

use crate::plugin::parameter_args::{ParameterArgs, read_pairs};
use crate::plugin::{full_name, install_with_parameters, list_plugins, remove_plugin};
use crate::ui::failure::Failure;
use crate::ui::output::Output;
use clap::Args;
use mks_builtin::BUILTINS;
use mks_client::Client;
use mks_proto::v1::{KeyspaceDefinition, Plugin};
use mks_sandbox::parameters::Parameters;

/// The plugins of a keyspace.
#[derive(Clone, Debug, Default, Args)]
pub(super) struct PluginArgs {
    /// Resolver of conflicts [default of a new keyspace: lww, last write wins]
    #[arg(long, value_name = "NAME")]
    resolver: Option<String>,
    /// Data type, instead of a resolver: clients change values by operations that merge without conflicts. One of
    /// json, g-counter, pn-counter, or-set, lww-map, max, hyperloglog, stock, or NAME@VERSION of a plugin. Later, only
    /// its version can change
    #[arg(long, value_name = "NAME", conflicts_with = "resolver")]
    datatype: Option<String>,
    /// Plugin that must accept each new value: json-schema with --param schema=@FILE, or an installed inspector
    #[arg(long, value_name = "NAME")]
    validator: Option<String>,
    /// Accept any value again
    #[arg(long, conflicts_with = "validator")]
    no_validator: bool,
    #[command(flatten)]
    parameters: ParameterArgs,
    /// Parameter of the validator, if the command also names a plugin that has parameters; may be repeated
    #[arg(long, value_name = "NAME=VALUE", requires = "validator")]
    validator_param: Vec<String>,
}

/// What a command may do to get a plugin with its parameters.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Binding {
    Install,
    /// Keep the plugin that the keyspace has with these parameters, even if an earlier release has built it.
    KeepOrInstall,
    /// A plan changes nothing, so it can only use what is installed.
    FindOnly,
}

impl PluginArgs {
    pub(super) const fn names_any(&self) -> bool {
        self.resolver.is_some() || self.datatype.is_some() || self.validator.is_some()
    }

    /// Runs `change` with `definition` and its plugins. Installs those that get parameters, and removes them again if
    /// the cluster refuses the rest. With `keeps_parameters`, a new version gets those of the present one.
    pub(super) async fn apply(
        &self,
        client: &Client,
        definition: KeyspaceDefinition,
        (binding, keeps_parameters): (Binding, bool),
        output: &Output,
        change: impl AsyncFnOnce(KeyspaceDefinition) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        let keyspace = definition.name.clone();
        let mut binder = Binder { client, keyspace, binding, keeps_parameters, output, added: Vec::new() };
        let outcome = async { change(self.complete(definition, &mut binder).await?).await }.await;
        if outcome.as_ref().is_err_and(Failure::is_refusal) {
            binder.remove_added().await;
        }
        outcome
    }

    /// Sets the plugins of `definition`.
    async fn complete(
        &self,
        definition: KeyspaceDefinition,
        binder: &mut Binder<'_>,
    ) -> Result<KeyspaceDefinition, Failure> {
        let (of_resolver, of_validator) = self.parameters()?;
        let resolver = binder.bound(self.resolver.as_deref(), &of_resolver).await?;
        let data_type = binder.bound(self.datatype.as_deref(), &of_resolver).await?;
        let validator = binder.bound(self.validator.as_deref(), &of_validator).await?;
        let validator = validator.or_else(|| self.no_validator.then(String::new));
        Ok(KeyspaceDefinition { resolver, data_type, validator, ..definition })
    }

    /// The parameters of the resolver or data type, and those of the validator.
    fn parameters(&self) -> Result<(Parameters, Parameters), Failure> {
        let usage = |text: &str| Err(Failure::Usage(format!("{text}. Nothing was changed")));
        let (general, of_validator) = (self.parameters.read()?, read_pairs(&self.validator_param)?);
        match (self.resolver.as_ref().or(self.datatype.as_ref()), &self.validator) {
            // No built-in data type has parameters.
            (Some(name), Some(_)) if of_validator.is_empty() && is_builtin_type(name) => {
                Ok((Parameters::new(), general))
            }
            (Some(_), _) => Ok((general, of_validator)),
            _ if general.is_empty() => Ok((general, of_validator)),
            (None, Some(_)) if of_validator.is_empty() => Ok((Parameters::new(), general)),
            (None, Some(_)) => {
                usage("give all parameters of the validator with --param, or all with --validator-param")
            }
            (None, None) => usage("--param needs the plugin that it is for: add --resolver, --datatype or --validator"),
        }
    }
}

fn is_builtin_type(name: &str) -> bool {
    BUILTINS.data_types.iter().any(|builtin| builtin.name == name)
}

/// Returns the name of the validator `base` with these parameters, as `keyspace alter` would give it to `keyspace`.
/// Installs it if it is new.
pub(super) async fn bound_validator(
    client: &Client,
    keyspace: &str,
    base: &str,
    parameters: &Parameters,
    output: &Output,
) -> Result<Option<String>, Failure> {
    let (keyspace, binding) = (keyspace.to_owned(), Binding::KeepOrInstall);
    let mut binder = Binder { client, keyspace, binding, keeps_parameters: true, output, added: Vec::new() };
    binder.bound(Some(base), parameters).await
}

/// Finds or installs the plugins with parameters for one keyspace.
struct Binder<'a> {
    client: &'a Client,
    keyspace: String,
    binding: Binding,
    keeps_parameters: bool,
    output: &'a Output,
    /// The plugins that this command has added to the cluster.
    added: Vec<String>,
}

impl Binder<'_> {
    /// Returns the name of the plugin `base` with the `given` parameters, and with those that it keeps.
    async fn bound(&mut self, base: Option<&str>, given: &Parameters) -> Result<Option<String>, Failure> {
        let Some(base) = base else { return Ok(None) };
        if !self.keeps_parameters && given.is_empty() {
            return Ok(Some(base.to_owned()));
        }
        let plugins = match list_plugins(self.client).await {
            Ok(all) => all.plugins,
            // A user who may install a plugin may also list them. Without parameters, the node refuses to drop any.
            Err(Failure::Request(error)) if error.reason() == "FORBIDDEN" && self.binding != Binding::FindOnly => {
                Vec::new()
            }
            Err(_) if given.is_empty() => Vec::new(),
            Err(failure) => return Err(failure),
        };
        let parameters = &self.with_kept(&plugins, base, given);
        if parameters.is_empty() {
            return Ok(Some(base.to_owned()));
        }
        if let Some(installed) = plugins.iter().find(|plugin| self.may_keep(plugin, base, parameters)) {
            return Ok(Some(full_name(installed)));
        }
        if self.binding == Binding::FindOnly {
            return Err(Failure::Usage(format!(
                "a plan installs nothing, and {base} is not installed with these parameters. First run `mks plugin \
                 install --base {base} --param ...`"
            )));
        }
        let installation = install_with_parameters(self.client, base, parameters.clone(), self.output).await?;
        let name = full_name(&installation.plugin);
        self.added.extend(installation.is_added.then(|| name.clone()));
        Ok(Some(name))
    }

    /// Adds the parameters of the keyspace's present version of `base` that are not `given`. A name that includes
    /// parameters gets no further ones.
    fn with_kept(&self, plugins: &[Plugin], base: &str, given: &Parameters) -> Parameters {
        let has_own = plugins.iter().any(|plugin| full_name(plugin) == base && !plugin.parameters.is_empty());
        let is_present = |plugin: &&Plugin| {
            base.split('@').next() == Some(&plugin.name) && plugin.keyspaces.contains(&self.keyspace)
        };
        let present = if self.keeps_parameters && !has_own { plugins.iter().find(is_present) } else { None };
        let mut parameters: Parameters =
            present.map(|plugin| plugin.parameters.clone()).into_iter().flatten().collect();
        parameters.retain(|name, _| !given.contains_key(name));
        if !parameters.is_empty() && !self.output.is_json() {
            let names = Vec::from_iter(parameters.keys().map(String::as_str)).join(", ");
            self.output
                .remark(&format!("keeping the parameters {names}; --reset-params drops those that you don't give"));
        }
        parameters.extend(given.clone());
        parameters
    }

    fn may_keep(&self, plugin: &Plugin, base: &str, parameters: &Parameters) -> bool {
        let is_of_base =
            plugin.name == base || full_name(plugin).rsplit_once('+').is_some_and(|(code, _)| code == base);
        let is_allowed = match self.binding {
            Binding::Install => false,
            Binding::KeepOrInstall => plugin.keyspaces.contains(&self.keyspace),
            Binding::FindOnly => true,
        };
        is_allowed && is_of_base && Parameters::from_iter(plugin.parameters.clone()) == *parameters
    }

    /// The cluster keeps a plugin that another command has given to a keyspace meanwhile.
    async fn remove_added(&self) {
        for plugin in &self.added {
            match remove_plugin(self.client, plugin, false).await {
                Ok(_) if self.output.is_json() => {}
                Ok(_) => self.output.remark(&format!("{plugin} is removed again")),
                Err(Failure::Request(error)) if error.reason() == "UNKNOWN_PLUGIN" => {}
                Err(failure) => self.output.remark(&format!("{plugin} stays installed: {failure}")),
            }
        }
    }
}
