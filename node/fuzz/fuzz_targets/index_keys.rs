#![no_main]
rookery_fuzz::program!("index_keys");
