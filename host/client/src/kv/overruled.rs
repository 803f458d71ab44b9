//! Nodes of 0.4.0 answer an overruled delete with OK and a mark. These functions give the error of later nodes instead.

use crate::error::Error;
use bytes::Bytes;
use mks_proto::v1::batch_result::Result as ItemResult;
use mks_proto::v1::{BatchResponse, DeleteRangeResponse, ErrorDetail, WriteResponse};
use tonic::Code;

fn detail() -> ErrorDetail {
    ErrorDetail {
        code: Code::FailedPrecondition as u32,
        reason: "DELETE_OVERRULED".into(),
        message: "the keyspace's resolver has overruled the delete, so the value stays. To let deletes always remove \
                  values, run `mks keyspace alter NAME --deletes erase`, and delete the key again"
            .into(),
        ..ErrorDetail::default()
    }
}

pub(crate) fn check_write(written: WriteResponse) -> Result<WriteResponse, Error> {
    if written.overruled { Err(Error::Refused(Box::new(detail()))) } else { Ok(written) }
}

pub(crate) fn fail_items(mut batch: BatchResponse) -> BatchResponse {
    for item in &mut batch.results {
        if matches!(&item.result, Some(ItemResult::Written(written)) if written.overruled) {
            item.result = Some(ItemResult::Error(detail()));
        }
    }
    batch
}

/// A page that has failed names itself as the next one. Its token is `this_page`.
pub(crate) fn check_page(page: DeleteRangeResponse, this_page: Bytes) -> Result<DeleteRangeResponse, Error> {
    if page.overruled == 0 {
        return Ok(page);
    }
    let error = page.error.unwrap_or_else(detail);
    match page.count.saturating_sub(page.overruled) {
        0 => Err(Error::Refused(Box::new(error))),
        count => Ok(DeleteRangeResponse { count, overruled: 0, next: this_page, error: Some(error), ..page }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use mks_proto::v1::BatchResult;

    fn written(overruled: bool) -> WriteResponse {
        WriteResponse { overruled, ..WriteResponse::default() }
    }

    #[test]
    fn an_overruled_delete_fails_alone_and_in_a_batch() {
        let error = check_write(written(true)).unwrap_err();
        assert!(error.reason() == "DELETE_OVERRULED" && !error.is_transient() && !error.may_have_happened());
        check_write(written(false)).unwrap();
        let item = |result| BatchResult { result: Some(result) };
        let results = [false, true].map(|overruled| item(ItemResult::Written(written(overruled)))).into();
        let batch = fail_items(BatchResponse { results, ..BatchResponse::default() });
        assert_eq!(batch.results, [item(ItemResult::Written(written(false))), item(ItemResult::Error(detail()))]);
    }

    #[test]
    fn a_page_with_an_overruled_delete_fails_and_counts_only_the_others() {
        let check = |overruled| {
            let page = DeleteRangeResponse { count: 3, overruled, next: "next".into(), ..Default::default() };
            check_page(page, "this".into()).map(|page| (page.count, page.next, page.error))
        };
        assert_eq!(check(0).unwrap(), (3, "next".into(), None));
        assert_eq!(check(1).unwrap(), (2, "this".into(), Some(detail())));
        assert_eq!(check(3).unwrap_err().reason(), "DELETE_OVERRULED");
    }
}
