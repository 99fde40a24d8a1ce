//! Sends notifications by HTTP and SMTP.
