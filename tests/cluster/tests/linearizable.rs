//! Linearizable keyspaces with real processes.
