#![no_main]
rookery_fuzz::program!("http_request");
