//! The integration tests of this crate. They form one program, so that they are compiled and linked once.

mod world;

mod capacity_plans;
mod key_conversion;
mod plan_agenda;
mod plan_balance;
mod plan_converges;
mod plan_cut_over;
mod plan_founds;
mod plan_impaired;
mod plan_intercepts;
mod plan_migrates;
mod plan_purges;
mod plan_reshapes;
mod plan_restored;
mod plan_scenarios;
mod plan_spreads_tables;
mod plan_stores;
mod random_commands;
mod route_numbers;
mod tenant_limits;
mod version_floors;
