#![no_main]
rookery_fuzz::program!("json_message");
